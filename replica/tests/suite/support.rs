//! Shared by the tests of this crate.

use std::sync::Arc;

use kvorum_node::{Consensus, ConsensusConfig, LeaseTimers, RequestIds, Start};
use kvorum_replica::{Machine, Raft, RaftOutput, ReplicaConfig, Shared};
use kvorum_store::StoreConfig;
use kvorum_store::memory::MemoryBackend;

/// One member without a host: the test drives it.
pub struct Member {
    pub raft: Raft<usize>,
    pub machine: Machine<usize>,
    pub shared: Shared<usize>,
}

impl Member {
    pub fn new(start: Start) -> Self {
        let store = StoreConfig {
            member_id: 1,
            value_budget_bytes: 0,
            quota_bytes: None,
            lease_ttl_seconds_min: 1,
            lease_checkpoint_persist: false,
            learners_max: 1,
        };
        let (writer, _, _) = kvorum_store::open(store, Arc::new(MemoryBackend::new())).expect("an empty backend");
        let config = ConsensusConfig { member_id: 1, election_ticks: 10, pre_vote: true, seed: 1 };
        let consensus = Consensus::new(&config, start).expect("a valid start");
        let config = ReplicaConfig {
            election_timeout_milliseconds: 1_000,
            request_timeout_milliseconds: 5_000,
            prioritizes_revocations: true,
        };
        Self {
            machine: Machine::new(writer, consensus.conf_state(), config),
            raft: Raft::new(consensus, Arc::new(RequestIds::new(1, 1)), config),
            shared: Shared::new(LeaseTimers::new(None), 0),
        }
    }

    /// Runs `act`, and then raft until nothing is left to write.
    pub fn step(&mut self, act: impl FnOnce(&mut Raft<usize>, &mut RaftOutput<usize>)) -> RaftOutput<usize> {
        let mut output = RaftOutput::default();
        self.raft.step(0, &self.shared, &mut output, act).expect("raft continues");
        while let Some(last) = self.raft.take_writes().last() {
            let number = last.persist().number;
            let written = |raft: &mut Raft<usize>, _: &mut _| raft.consensus_mut().handle_persisted(number);
            self.raft.step(0, &self.shared, &mut output, written).expect("raft continues");
        }
        output
    }
}
