//! Words a verdict for the operator: what was found, in which directory, and what to do. `kvorumctl why` quotes only
//! the first sentence, which must therefore propose no step.

use kvorum_api::MemberId;
use kvorum_base::golang::quote;
use kvorum_base::ids::to_hex;
use kvorum_store::Member;

use super::{Archived, Data, Disk, Evidence, Intent, Loss, Objection, Pending, Verdict};

impl Verdict {
    /// Explains the verdict to the operator. `evidence` is what the verdict was decided from.
    pub fn explain(&self, evidence: &Evidence) -> String {
        let no_data = Data::default();
        let data = if let Disk::Data(data) = &evidence.disk { data } else { &no_data };
        let subject = Subject { evidence, data, data_dir: evidence.flags.data_dir.display().to_string() };
        let data_dir = &subject.data_dir;
        match self {
            Self::Serve => format!("{data_dir} holds the data of this member"),
            Self::Found => format!("{data_dir} holds no data: the member would start with an empty store"),
            Self::Join { .. } => format!("{data_dir} holds no data: the member would join as a new one"),
            Self::Add => format!(
                "data directory {data_dir} is empty, and the cluster of these flags exists, but has removed this \
                 member. Run `kvorumctl member add`, and start this member with the settings that the command prints"
            ),
            Self::Wait(pending) => subject.pending(pending),
            Self::Replace(loss) => subject.loss(loss),
            Self::StayOut(objection) => subject.objection(objection),
        }
    }
}

/// The member that a verdict is about.
struct Subject<'a> {
    evidence: &'a Evidence,
    /// The member's identity and membership; empty if its disk has no data.
    data: &'a Data,
    data_dir: String,
}

impl Subject<'_> {
    fn pending(&self, pending: &Pending) -> String {
        match pending {
            Pending::Callers => "listening for members that expect a peer at this address".to_owned(),
            Pending::Founders(awaited) => format!(
                "data directory {} is empty, and before this member starts with it, it waits for an answer from {}, \
                 which may have the cluster's data. Start all members of --initial-cluster{}",
                self.data_dir,
                awaited.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "),
                self.way_past_founders()
            ),
            Pending::Witnesses(awaited) => format!(
                "data directory {} is empty, and before this member starts with it, it waits for {} to answer and \
                 catch up with a leader, in case this member has lost writes with its disk. Start these members. If \
                 they are lost for good, run `kvorumutl recover` at a member that has data, and restart this one",
                self.data_dir,
                awaited.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
            ),
            Pending::Rejection(reason) => format!(
                "data directory {} is empty, and this member founds no cluster while it cannot ask a running peer, \
                 which may have the cluster's data. Correct the peer certificates: {reason}",
                self.data_dir
            ),
            Pending::Publication(publication) => format!(
                "data directory {} is empty, and before this member starts with it, the cluster must record its \
                 client URLs, which it has sent to {}. Check that the cluster takes writes",
                self.data_dir, publication.recipient
            ),
            Pending::Cluster => {
                let way_out = match self.evidence.flags.intent {
                    Intent::Found(_) => {
                        ". To found a new one, delete the file `cluster-exists` there (`kvorumutl discard \
                         cluster-exists --data-dir DIR`), and restart"
                    }
                    _ => "",
                };
                format!("data directory {} is empty, and no member of the cluster answers{way_out}", self.data_dir)
            }
            Pending::Majority => self.no_majority(),
        }
    }

    /// `--wait-for-founders=false` neither helps nor is harmless once the cluster is known to exist.
    fn way_past_founders(&self) -> &'static str {
        match &self.evidence.flags.intent {
            Intent::Found(founding) if founding.waits_for_all && !self.evidence.has_met_cluster => {
                ". Only if this cluster has never run, a majority of them may begin with --wait-for-founders=false"
            }
            _ => "",
        }
    }

    fn loss(&self, loss: &Loss) -> String {
        let data_dir = &self.data_dir;
        match (loss, &self.evidence.flags.intent) {
            (Loss::Everything { member, cluster_id }, Intent::Found(founding)) => {
                let other_cluster = match *cluster_id == founding.cluster_id {
                    true => String::new(),
                    false => format!(
                        ". To found another cluster here, start all members of cluster {} with empty data \
                         directories, or stop them and restart this member",
                        to_hex(*cluster_id)
                    ),
                };
                format!(
                    "member {:x} has already been bootstrapped: the cluster knows {member} as started, but data \
                     directory {data_dir} is empty. Wrong --data-dir? If the data is lost, {}{other_cluster}",
                    member.id,
                    replace_member(member.id)
                )
            }
            (Loss::Everything { member, .. }, _) => format!(
                "data loss: member {member} has run in this cluster before, but {} holds no log, so it may lack writes \
                 that it confirmed. Wrong --data-dir? If the data is lost, {}",
                quote(&**data_dir),
                replace_member(member.id)
            ),
            (Loss::EndOfLog { witness, confirmed, last }, _) => format!(
                "data loss: this member confirmed log entries up to {confirmed}, as {} knows, but its log {}: {} was \
                 emptied or replaced by an older copy. To continue, {}. If no majority is left, start the member with \
                 the newest data with --force-new-cluster, and add the others again",
                self.member(*witness),
                if last < confirmed {
                    format!("ends at {last}")
                } else {
                    "has older entries in their place".to_owned()
                },
                self.member_dir(),
                replace_member(self.data.member_id)
            ),
        }
    }

    fn objection(&self, objection: &Objection) -> String {
        let data_dir = &self.data_dir;
        let own_cluster = to_hex(self.data.cluster_id);
        let replace_own = replace_member(self.data.member_id);
        match objection {
            Objection::Files(text) => text.clone(),
            Objection::Removed if self.evidence.flags.is_forced => {
                "--force-new-cluster: this member was removed from its cluster and cannot continue under its id. To \
                 use its data, create a new cluster from them with `kvorumutl snapshot restore DATA-DIR/member/snap/db \
                 --skip-hash-check`"
                    .to_owned()
            }
            Objection::Removed => REMOVED.to_owned(),
            Objection::ExpectedToJoin { member, cluster_id } => format!(
                "the flags would found a new cluster, but the running cluster {} expects its new member {member} at \
                 this address. Start this member with --initial-cluster-state=existing, and with the --initial-cluster \
                 that `kvorumctl member add` or `member replace` has printed. Nothing was written to {data_dir}",
                to_hex(*cluster_id)
            ),
            Objection::CalledByCluster(caller) => format!(
                "the flags would found cluster {}, but that cluster exists: its member {} ({}) connects here, and data \
                 directory {data_dir} is empty. Wrong --data-dir? If the data is lost, run `kvorumctl member replace` \
                 for this member, and start it with the settings that the command prints",
                to_hex(caller.cluster_id),
                to_hex(caller.member_id),
                caller.peer_urls
            ),
            Objection::Archive(Archived { timeline, revision }) => format!(
                "data directory {data_dir} is empty, but the archive has data up to revision {revision} in timeline \
                 {timeline}. {RESTORE}. To begin with an empty store instead, start the members with \
                 --abandon-timeline={timeline}"
            ),
            Objection::LateArchive(Archived { timeline, revision }) => format!(
                "data loss: this cluster was founded with an empty store while its archive did not answer, but the \
                 archive has data up to revision {revision} in timeline {timeline}. {RESTORE}. To continue with the \
                 new cluster instead, delete the file data-loss in {}",
                self.member_dir()
            ),
            Objection::FormerCluster { cluster_id, peer_urls, own_id } => format!(
                "data loss: this member ran as a cluster of its own, but it belongs to cluster {}, which has another \
                 member at {peer_urls}. If {} was emptied or replaced by an old copy, move it away and keep it, \
                 because writes that clients sent here are only there. Then {}. If it has the data that you want, as \
                 after a restore, stop the other cluster instead, and start this member once with --force-new-cluster",
                to_hex(*cluster_id),
                self.member_dir(),
                replace_member(*own_id)
            ),
            Objection::DataOfOtherMember(configured) => format!(
                "data directory {data_dir} belongs to the member {}, but the flags are those of {configured}. Wrong \
                 --data-dir, or were volumes swapped? Start each member with its own directory. If that of \
                 {configured} is lost, {}",
                self.member(self.data.member_id),
                replace_member(configured.id)
            ),
            Objection::Unreachable => format!(
                "the data of etcd in {data_dir} are not converted, because the other members could not reach this one: \
                 they expect it at {}, which does not lead to its peer URLs {}. Start it with the peer URLs that etcd \
                 had. To move the member, first run `etcdctl member update` while etcd runs",
                self.stored_urls(),
                self.configured_urls()
            ),
            Objection::AddressOfOtherCluster(caller) => format!(
                "data directory {data_dir} belongs to cluster {own_cluster}, but this is the address of a member of \
                 cluster {other}: its member {} ({}) connects here, and the member list in the directory has this \
                 member at {}, not at {}. Wrong --data-dir? If this member was moved here on purpose, remove the \
                 member that was here before from cluster {other}",
                to_hex(caller.member_id),
                caller.peer_urls,
                self.stored_urls(),
                self.configured_urls(),
                other = to_hex(caller.cluster_id)
            ),
            Objection::NoMajority => self.no_majority(),
            Objection::RestoredAlone { witness, confirmed } => format!(
                "restored without the others: {} is as a restore left it, but {} has run on since an earlier restore \
                 from the same snapshot, and knows that this member had log entries up to {confirmed}. To restore the \
                 cluster, stop all members, restore the others too, and start this member again. To keep the cluster's \
                 data, {replace_own}",
                self.member_dir(),
                self.member(*witness)
            ),
            Objection::LeaderLacksEntry { leader, index } => format!(
                "data loss in the cluster: the leader {} lacks the committed log entry {index}, which this member has, \
                 because other members run with emptied or older data directories. Keep {}, and make a copy before \
                 anything else. Then stop the others, start this member with --force-new-cluster, and add the others \
                 again with empty data directories. If the others have the data that you want, {replace_own}",
                self.member(*leader),
                self.member_dir()
            ),
            Objection::OtherHistory { leader, own, other } => format!(
                "data of another history: {} is of the history {own}, the leader {} of {other}. Only some members were \
                 restored, or not from the same point. Keep a copy of this directory, which may have newer writes. To \
                 restore the cluster, stop all members, and run `kvorumutl snapshot restore` with the same snapshot \
                 and flags for each. To keep the leader's data, or if the others were restored with this member but \
                 ran as etcd before its first start, {replace_own}",
                self.member_dir(),
                self.member(*leader)
            ),
        }
    }

    fn no_majority(&self) -> String {
        let taken = self.evidence.running.iter().flat_map(|running| &running.taken_addresses);
        let taken =
            taken.map(|(id, cluster_id)| format!("{} (now of cluster {})", self.member(*id), to_hex(*cluster_id)));
        format!(
            "data directory {} belongs to cluster {}, which cannot have a majority: of its {} voting members, another \
             cluster answers for {}. Wrong --data-dir? Start each member with the directory of its own cluster. If the \
             members are being restored from a snapshot, restore the remaining ones too",
            self.data_dir,
            to_hex(self.data.cluster_id),
            self.data.members.values().filter(|member| !member.is_learner).count(),
            taken.collect::<Vec<_>>().join(", ")
        )
    }

    fn member(&self, id: MemberId) -> String {
        self.data.members.get(&id).map_or_else(|| to_hex(id), Member::to_string)
    }

    fn member_dir(&self) -> String {
        quote(&*self.evidence.flags.data_dir.join("member").to_string_lossy())
    }

    fn stored_urls(&self) -> String {
        self.data.own().map(|own| own.peer_urls.join(",")).unwrap_or_default()
    }

    fn configured_urls(&self) -> String {
        self.evidence.flags.peer_urls.join(",")
    }
}

/// What the operator must know about a member that was removed.
pub const REMOVED: &str = "this member was removed from its cluster, so it cannot serve. To use this machine again, \
    run `kvorumctl member add`, and start it on an empty data directory";

const RESTORE: &str = "Wrong --data-dir, or is its volume not mounted? If the data of all members are lost, restore \
    them with `kvorumutl snapshot restore --archive`";

fn replace_member(id: MemberId) -> String {
    format!(
        "replace this member: run `kvorumctl member replace {}`, and start it on an empty data directory with the \
         settings that the command prints",
        to_hex(id)
    )
}
