//! The start on an empty disk. The member makes a plan from its flags, and tests it against what the other members and
//! the archive know, until [`verdict::decide`] says whether it founds a cluster, joins one, or has lost its data.
//!
//! The evidence comes from two directions. The member asks the peers in its flags for their member lists. It also
//! listens on its peer port for *callers*: members that connect because they expect a peer at this address. Callers
//! reveal a cluster that the flags do not name, such as one that has grown since it was founded.

use std::collections::BTreeSet;
use std::time::Duration;

use kvorum_base::clock::MemberTime;
use kvorum_cluster::PeerMembers;
use kvorum_cluster::bootstrap::{BootstrapError, BootstrapPlan};
use kvorum_cluster::repair::Remains;
use kvorum_cluster::start_mark::StartMark;
use kvorum_cluster::verdict::{self, Answer, Archived, Disk, Evidence, Founding, Intent, Loss, Pending, Verdict};

use super::Start;
use super::known_peers::add_urls;
use crate::actions::{Action, Exit, Heard, Letter, Permit, Questions};
use crate::changes::Change;
use crate::reading::INTERRUPTED;
use crate::settings::Settings;

/// After this time, a peer whose port is open but does not answer counts as silent. etcd waits as long.
const STARTING_PEER_TIME_MAX: Duration = Duration::from_secs(10);

/// Stands for the URL of the peer whose member list a plan was made from. The plan does not say which peer that was.
const SOURCE_OF_PLAN: &str = "";

pub(super) struct FirstStart {
    plan: BootstrapPlan,
    pub evidence: Evidence,
    /// The peer URLs that are asked for their member lists.
    urls: BTreeSet<String>,
    /// A verdict has depended on which members have caught up.
    needs_survey: bool,
    /// A repair has made the plan. The rules for any empty disk still apply, because the plan's id may have run before.
    pub is_after_repair: bool,
}

impl FirstStart {
    pub fn new(settings: &Settings, plan: BootstrapPlan, is_after_repair: bool) -> Self {
        let (BootstrapPlan::New { member_id, members, .. } | BootstrapPlan::Join { member_id, members, .. }) = &plan;
        let others = members.iter().filter(|member| member.id != *member_id);
        let urls = others.flat_map(|member| member.peer_urls.clone()).collect();
        Self { evidence: evidence_of_plan(settings, &plan), plan, urls, needs_survey: false, is_after_repair }
    }

    pub fn record(&mut self, heard: &Heard) {
        let is_patient = heard.port.listened <= STARTING_PEER_TIME_MAX;
        for (url, answer) in &heard.lists {
            let is_overdue = *answer == Answer::Starting && !is_patient;
            self.evidence.record(url.clone(), if is_overdue { Answer::Silent } else { answer.clone() });
        }
        self.evidence.record_survey(heard.survey.clone());
        self.evidence.peer_port = heard.port.clone();

        add_urls(&mut self.urls, self.evidence.urls_to_ask());
        if matches!(verdict::decide(&self.evidence), Verdict::Wait(Pending::Witnesses(_))) {
            self.needs_survey = true;
            add_urls(&mut self.urls, self.evidence.urls_of_other_voters().map(String::as_str));
        }
    }

    /// Two kinds of lists would keep this member waiting for ever: the plan's, which may name a voter that was removed
    /// since, and that of a founder's former cluster, whose members may have been stopped for good.
    fn forget_lists_that_cannot_change(&mut self) {
        self.evidence.answers.remove(SOURCE_OF_PLAN);
        if let BootstrapPlan::New { cluster_id: own, .. } = self.plan
            && let Verdict::Replace(Loss::Everything { cluster_id: former, .. }) = verdict::decide(&self.evidence)
            && former != own
            && !self.evidence.flags.repairs_itself
        {
            let is_former = |answer: &Answer| matches!(answer, Answer::Cluster(list) if list.cluster_id == former);
            self.evidence.answers.retain(|_, answer| !is_former(answer));
        }
    }

    /// The plan after a verdict that lets the member start. The answers may turn a founder into a joining member, for
    /// example if the other founders were restored from a backup.
    fn final_plan(&self, verdict: Verdict) -> BootstrapPlan {
        let (Verdict::Join { member_id, cluster }, BootstrapPlan::New { member_id: founder_id, .. }) =
            (verdict, &self.plan)
        else {
            return self.plan.clone();
        };

        // Leave `remotes` empty for an initial member, also for one of a restored cluster. That skips the check of
        // versions: the others may not have decided their cluster version yet.
        let was_added = member_id != *founder_id && self.evidence.shows_running_cluster();
        let remotes = if was_added { cluster.members.clone() } else { Vec::new() };
        BootstrapPlan::Join { cluster_id: cluster.cluster_id, member_id, members: cluster.members, remotes }
    }

    /// Whether the member has met its cluster, and must still know that after a restart. A founder that waits for all
    /// others cannot found the cluster again, so it leaves a wrong `--data-dir` untouched. But one that stays for a
    /// repair must keep warning the founders that do not wait.
    fn must_remember_cluster(&self) -> bool {
        let Evidence { flags, has_met_cluster, .. } = &self.evidence;
        let Intent::Found(founding) = &flags.intent else { return false };
        *has_met_cluster && (founding.others.is_empty() || !founding.waits_for_all || flags.repairs_itself)
    }

    /// Whether others can make this verdict go away, so that the member waits instead of exiting.
    fn waits_after(&self, verdict: &Verdict) -> bool {
        let Intent::Found(founding) = &self.evidence.flags.intent else { return false };
        match verdict {
            // A new cluster is replacing an old one, machine by machine. etcd waits then too.
            Verdict::Replace(Loss::Everything { cluster_id, .. }) if *cluster_id != founding.cluster_id => true,
            // `kvorumctl member start` replaces or adds a member that it has started in this way.
            Verdict::Replace(_) | Verdict::Add => founding.awaits_admission,
            _ => false,
        }
    }
}

impl Start {
    pub(super) fn start_empty(&mut self, now: MemberTime) -> Action {
        if self.pending().is_some() {
            self.loss.get_or_insert_with(|| INTERRUPTED.to_owned());
        }
        let Some(first) = self.active_first_start() else {
            let must_repair = self.attempt.lacks_plan || self.pending().is_some();
            return if must_repair { self.replace(now, Remains::Nothing) } else { self.plan() };
        };

        if first.must_remember_cluster() && !self.notes.has_met_cluster {
            return Action::Change(Change::NoteCluster);
        }

        let questions = self.questions_without_data();
        if self.answers_to(&questions).is_none() {
            return Action::Ask(questions);
        }
        let action = self.follow_verdict(now);

        if let (Action::Wait { .. } | Action::Send(_), Some(first)) = (&action, &mut self.attempt.first_start) {
            first.forget_lists_that_cannot_change();
        }
        action
    }

    fn follow_verdict(&mut self, now: MemberTime) -> Action {
        let first = self.active_first_start().expect("the caller has checked that");
        let verdict = verdict::decide(&first.evidence);
        let explanation = verdict.explain(&first.evidence);
        let failure = format!("discovery failed: {explanation}");
        let may_repair = self.may_repair() && !first.is_after_repair;

        match verdict {
            Verdict::Found | Verdict::Join { .. } => Action::Run(Permit::First {
                is_cluster_running: first.evidence.shows_running_cluster(),
                plan: first.final_plan(verdict),
            }),
            Verdict::Wait(Pending::Callers) => self.wait(None),
            Verdict::Wait(Pending::Publication(publication)) => {
                let message = publication.to_message(&self.settings.client_urls);
                let letter = Letter { cluster_id: publication.cluster_id, recipient: publication.recipient, message };
                self.send(now, letter, explanation)
            }
            Verdict::Wait(_) => self.wait(Some(explanation)),
            Verdict::Replace(_) if may_repair => {
                self.loss.get_or_insert(failure);
                self.replace(now, Remains::Nothing)
            }
            _ if first.waits_after(&verdict) => self.wait(Some(explanation)),
            // The member has lost its data, and an operator has changed the members while its repair waited.
            _ if may_repair && self.loss.is_some() => self.replace(now, Remains::Nothing),
            Verdict::Replace(_) => Action::Exit(Exit::Loss(failure)),
            _ => Action::Exit(Exit::Refusal(failure)),
        }
    }

    fn plan(&self) -> Action {
        if self.may_force {
            tracing::warn!(
                "--force-new-cluster: there are no data to continue with, so the store is empty. Wrong --data-dir?"
            );
        }
        Action::Plan
    }

    /// Returns the exit, if the flags lead nowhere.
    pub(super) fn record_plan(
        &mut self,
        planned: Result<(BootstrapPlan, Option<Archived>), BootstrapError>,
    ) -> Option<Action> {
        match planned {
            Ok((plan, archived)) => {
                let mut first = FirstStart::new(&self.settings, plan, false);
                first.evidence.archived = archived;
                first.evidence.has_met_cluster |= self.notes.has_met_cluster;
                self.attempt.first_start = Some(first);
                self.loss = None;
            }
            // The flags of a member that has lost its disk may be older than its cluster. A repair does not need them.
            Err(error @ BootstrapError::UnconfirmedMembers { .. }) if self.may_repair() => {
                self.loss.get_or_insert(Exit::Flags(error).to_string());
                self.attempt.lacks_plan = true;
            }
            Err(error) => return Some(Action::Exit(Exit::Flags(error))),
        }
        None
    }

    /// The questions of the verdict, and those of a repair if the member has lost its data. Until a repair has begun,
    /// the member keeps asking for both, because the cluster may be restored or founded anew meanwhile.
    pub(super) fn questions_without_data(&self) -> Questions {
        let first = self.active_first_start();
        let is_replacing = self.loss.is_some() && !first.is_some_and(|first| first.is_after_repair);
        let mut questions = if is_replacing { self.peers.questions() } else { Questions::default() };
        if let Some(first) = first {
            questions.lists = first.urls.clone();
            questions.survey.extend(first.urls.iter().filter(|_| first.needs_survey).cloned());
        }
        questions
    }

    /// The first start, unless a repair has taken its place.
    pub(super) fn active_first_start(&self) -> Option<&FirstStart> {
        self.attempt.first_start.as_ref().filter(|first| first.is_after_repair || self.pending().is_none())
    }
}

/// Turns the plan of a member with an empty disk into the first evidence for its verdict.
pub fn evidence_of_plan(settings: &Settings, plan: &BootstrapPlan) -> Evidence {
    let mut evidence = Evidence::of_files(settings.flags.clone(), Disk::Empty);
    evidence.mark = StartMark(settings.nonce);
    match plan {
        BootstrapPlan::New { cluster_id, member_id, members } => {
            evidence.flags.intent = Intent::Found(Founding {
                cluster_id: *cluster_id,
                member_id: *member_id,
                others: members.iter().filter(|member| member.id != *member_id).cloned().collect(),
                waits_for_all: settings.waits_for_founders,
                awaits_admission: settings.awaits_admission,
            });
        }
        BootstrapPlan::Join { cluster_id, member_id, remotes, .. } => {
            evidence.flags.intent = Intent::JoinAs(*member_id);
            // The plan was made from a peer's member list. That list counts as an answer.
            let list = PeerMembers { cluster_id: *cluster_id, members: remotes.clone(), ..PeerMembers::default() };
            evidence.record(SOURCE_OF_PLAN.to_owned(), Answer::Cluster(list));
        }
    }
    evidence
}
