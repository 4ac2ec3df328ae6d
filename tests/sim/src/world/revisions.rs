//! A revision never means two things: a restored or recovered cluster continues above every revision of the former one,
//! and answers no read at a revision that the former one has used differently.

use std::time::Duration;

use kvorum_api::etcdserverpb::RevisionJumpRequest;
use kvorum_api::raftpb::EntryType;
use kvorum_api::{LogIndex, Position, Term};
use kvorum_cluster::forced::Forced;
use kvorum_history::Violation;
use kvorum_replica::Raft;
use kvorum_replica::restore::{OwedJump, Revisions};
use kvorum_store::{Effects, EventBatch, Reader, ReplyTo, decode_request};

use super::World;
use super::machine::{CALENDAR_START, Machine};
use super::state::keys_at;
use super::waiters::Waiter;
use crate::bug::Bug;
use crate::options::Options;

const GUARANTEE: &str = "a revision means one thing";

pub fn calendar(now: u64) -> Duration {
    Duration::from_millis(CALENDAR_START + now)
}

impl Machine {
    /// Tells raft of the jump that a restored member owes, as the server does at a start.
    pub fn owe_jump(&self, raft: &mut Raft<Waiter>, store: &Reader, now: u64, options: &Options) -> Result<(), String> {
        let revisions = Revisions::read(&self.files()).map_err(|error| error.to_string())?;
        let owed = OwedJump::at_start(revisions, store, calendar(now));
        if let Some(owed) = owed.filter(|_| options.bug != Some(Bug::RestoreKeepsRevisions)) {
            raft.owe_jump(owed);
        }
        Ok(())
    }
}

impl World {
    /// The highest revision that a running member has.
    pub(super) fn highest_revision(&self) -> i64 {
        let running = self.machines.iter().filter_map(|machine| machine.running.as_ref());
        running.map(|running| running.reader.revision()).max().unwrap_or(0)
    }

    /// Checks the revisions that a member has just made, against those of the history before the restore.
    pub(super) fn check_new_revisions(&self, machine: usize, batches: &[EventBatch]) -> Result<(), Violation> {
        // With these bugs, the members look like etcd, which makes no jump.
        let looks_like_etcd = self.has(Bug::HistoryNotTold) || self.has(Bug::CompactFramesLookLikeEtcd);
        match batches.first().filter(|batch| batch.revision <= self.former_revision_max && !looks_like_etcd) {
            Some(batch) => {
                let member = self.machines[machine].describe();
                Err(Violation::new(GUARANTEE, format!("revision {} is used again by {member}", batch.revision)))
            }
            None => Ok(()),
        }
    }

    /// Applies the survivor's forced log without storing the result, and compares that with the running members.
    pub(super) fn check_forced_revisions(&self, survivor: usize, forced: &Forced) -> Result<(), Violation> {
        let failed = |reason: String| Violation::new("members restart", reason);
        let (mut writer, recovered, restored) = self.machines[survivor].open_store().map_err(failed)?;
        let entries = forced.kept.iter().chain(&forced.written);
        for entry in entries.filter(|entry| entry.index() > restored.consistent_index.0) {
            let is_request = entry.r#type() == EntryType::EntryNormal && !entry.data().is_empty();
            let Some(data) = entry.data.as_ref().filter(|_| is_request) else { continue };
            let mut request = decode_request(data).map_err(|error| failed(error.to_string()))?;
            if self.has(Bug::UncommittedRevisionsTrusted) {
                let trusting = |jump| RevisionJumpRequest { doubtful_revisions: 0, ..jump };
                request.revision_jump = request.revision_jump.map(trusting);
            }
            // Changes of the membership are left out, so a member that publishes itself may be unknown.
            if request.cluster_member_attr_set.is_none() {
                let position = Position { index: LogIndex(entry.index()), term: Term(entry.term()) };
                let applied = writer.apply(position, &request, ReplyTo::Nobody, &mut Effects::default());
                drop(applied.map_err(|failure| failed(failure.to_string()))?);
            }
        }

        if recovered.revision() <= self.highest_revision() {
            return Err(Violation::new(GUARANTEE, format!("the recovery continues at {}", recovered.revision())));
        }
        for other in self.machines.iter().filter_map(|machine| machine.running.as_ref()) {
            let keys = |store, revision| keys_at(store, revision).ok().map(|reply| reply.kvs);
            let readable = (1..=other.reader.revision()).rev().find(|revision| keys(&recovered, *revision).is_some());
            let differs =
                |at: &i64| keys(&other.reader, *at).is_some_and(|former| Some(former) != keys(&recovered, *at));
            if let Some(revision) = readable.filter(differs) {
                return Err(Violation::new(GUARANTEE, format!("the recovery has other keys at revision {revision}")));
            }
        }
        Ok(())
    }
}
