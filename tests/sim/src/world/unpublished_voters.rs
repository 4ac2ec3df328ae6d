//! A voter loses its disk before the cluster has recorded that it has run. Under a leader that runs etcd, only the
//! voter's client URLs record that, and a founder acknowledges writes before it has published them.
//!
//! The run hides all traces of one voter from the answers that this voter gets. It checks when [`verdict::decide`] lets
//! the voter take its id again.

use kvorum_api::{LogIndex, MemberId};
use kvorum_cluster::survey::Survey;
use kvorum_cluster::verdict::{self, Disk, Evidence, Flags, Intent, Pending, Verdict};
use kvorum_history::Violation;

use super::World;
use super::repairs::{RETURN_MILLISECONDS_MAX, ROUND_MILLISECONDS, TROUBLED_MILLISECONDS};
use crate::bug::Bug;
use crate::options::one_of;

/// For how long clients write while some voters are cut off from the leader, before the disk is lost.
const LAG_MILLISECONDS: u64 = 600;

/// Tells the publication after the loss of the disk from the hidden one before it.
const NEW_CLIENT_URL: &str = "http://emptied:2379";

impl World {
    pub(super) fn run_with_unpublished_voter(&mut self) -> Result<(), Violation> {
        self.begin()?;
        self.run_until_steady()?;
        self.dismiss_holders()?;

        let Some(leader) = self.leader() else { return self.finish() };
        let voters = self.roster.voters.iter().filter_map(|id| self.machine_of(*id));
        let followers: Vec<usize> = voters.filter(|voter| *voter != leader).collect();
        let Some((&emptied, others)) = followers.split_first() else { return self.finish() };

        // So many voters lag that every commit needs the one that will lose its disk.
        let until = self.now + self.random.between(LAG_MILLISECONDS, TROUBLED_MILLISECONDS);
        for &lagging in &others[..followers.len() / 2] {
            self.network.link(leader, lagging).cut_until = until;
        }
        self.impair_all(until);
        self.wake_clients();
        self.disturb(u64::MAX / 2);
        self.run_for(LAG_MILLISECONDS)?;

        self.take_out(emptied);
        let committed = self.invariants.committed_kept.last();
        self.wait_for_verdict(emptied)?;
        self.check_copies(self.machines[emptied].id, committed)
    }

    /// Lets the member with the empty disk query the other members until it may join the cluster.
    fn wait_for_verdict(&mut self, emptied: usize) -> Result<(), Violation> {
        let id = self.machines[emptied].id;
        let flags = self.machines[emptied].flags();
        let flags = Flags { intent: Intent::JoinAs(id), ..flags };
        let mut evidence = Evidence::of_files(flags, Disk::Empty);

        let began = self.now;
        let fault_chance = one_of(&mut self.random, &[0, 100, 300]);
        while self.now < began + TROUBLED_MILLISECONDS + RETURN_MILLISECONDS_MAX {
            self.trouble_a_member(if self.now < began + TROUBLED_MILLISECONDS { fault_chance } else { 0 })?;
            let mut survey = self.survey(emptied)?;
            hide_run_of(id, &mut survey);
            if self.has(Bug::LaggingWitnessBelieved) {
                survey.0.values_mut().for_each(|witness| witness.is_current = true);
            }

            evidence.record_survey(survey);
            match verdict::decide(&evidence) {
                Verdict::Wait(Pending::Publication(_)) if self.has(Bug::LaggingWitnessBelieved) => return Ok(()),
                Verdict::Wait(Pending::Publication(publication)) => {
                    self.post_message(
                        emptied,
                        publication.to_message(&[NEW_CLIENT_URL.to_owned()]),
                        ROUND_MILLISECONDS,
                    );
                }
                Verdict::Join { .. } => {
                    self.count("empty voter joins");
                    return Ok(());
                }
                _ => self.count("empty voter waits"),
            }
            self.run_for(ROUND_MILLISECONDS)?;
        }
        Err(Violation::new("sound members serve", format!("member {id:x} never joins")))
    }

    /// Checks that the voters which lack the entry `committed`, now including `emptied`, cannot elect a leader.
    fn check_copies(&self, emptied: MemberId, committed: LogIndex) -> Result<(), Violation> {
        let lacks_entry =
            |id: &&MemberId| **id == emptied || self.invariants.durable_first.synced(**id).index < committed;
        let lacking: Vec<&MemberId> = self.roster.voters.iter().filter(lacks_entry).collect();
        if lacking.len() > self.roster.voters.len() / 2 {
            let text = format!("member {emptied:x} joins, and the majority {lacking:?} lacks entry {committed}");
            return Err(Violation::new("no write depends on a lost disk", text));
        }
        Ok(())
    }
}

fn hide_run_of(id: MemberId, survey: &mut Survey) {
    for cluster in survey.0.values_mut().map(|witness| &mut witness.cluster) {
        cluster.log_holders.remove(&id);
        for member in cluster.members.iter_mut().filter(|member| member.id == id) {
            member.client_urls.retain(|url| url.starts_with(NEW_CLIENT_URL));
        }
    }
}
