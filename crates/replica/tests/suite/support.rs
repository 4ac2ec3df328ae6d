//! Shared by the tests of this crate.

use std::sync::Arc;
use std::time::Duration;

use kvorum_api::{LogIndex, MemberId};
use kvorum_base::clock::MemberTime;
use kvorum_node::{Consensus, ConsensusConfig, LeaseTimers, RequestIds, Start};
use kvorum_replica::durable::Write;
use kvorum_replica::{Machine, Raft, RaftOutput, ReplicaConfig, SharedReplica};
use kvorum_store::memory::MemoryBackend;
use kvorum_store::{Reader, StoreConfig};

pub const CHECKPOINT_INTERVAL: u64 = 30_000;

pub fn config() -> ReplicaConfig {
    ReplicaConfig { prioritizes_revocations: true, ..ReplicaConfig::new(Duration::from_secs(1)) }
}

/// One member without a host: the test drives it.
pub struct Member {
    pub raft: Raft<usize>,
    pub machine: Machine<usize>,
    pub shared: SharedReplica<usize>,
    pub reader: Reader,
    /// Writes that wait for a stalled disk.
    pub writes: Vec<Write>,
}

impl Member {
    pub fn new(start: Start) -> Self {
        Self::with_id(1, start, config())
    }

    pub fn with_id(member_id: u64, start: Start, config: ReplicaConfig) -> Self {
        let store = StoreConfig {
            member_id: MemberId(member_id),
            value_budget_bytes: 0,
            quota_bytes: None,
            lease_ttl_seconds_min: 1,
            lease_checkpoint_persist: false,
            learners_max: 1,
        };
        let (writer, reader, _) = kvorum_store::open(store, Arc::new(MemoryBackend::new())).expect("an empty backend");
        let consensus =
            ConsensusConfig { member_id: MemberId(member_id), election_ticks: 10, pre_vote: true, seed: member_id };
        let consensus = Consensus::new(&consensus, start).expect("a valid start");
        Self {
            machine: Machine::new(writer, consensus.conf_state(), config),
            raft: Raft::new(consensus, Arc::new(RequestIds::new(MemberId(member_id), 1)), config),
            shared: SharedReplica::new(LeaseTimers::new(Some(Duration::from_millis(CHECKPOINT_INTERVAL))), LogIndex(0)),
            reader,
            writes: Vec::new(),
        }
    }

    /// Runs `act`, and then raft until nothing is left to write.
    pub fn step(&mut self, act: impl FnOnce(&mut Raft<usize>, &mut RaftOutput<usize>)) -> RaftOutput<usize> {
        let mut output = RaftOutput::default();
        self.raft.step(MemberTime::START, &self.shared, &mut output, act).expect("raft continues");
        while let Some(last) = self.raft.take_writes().last() {
            let number = last.persist().number;
            let written = |raft: &mut Raft<usize>, _: &mut _| raft.consensus_mut().handle_persisted(number);
            self.raft.step(MemberTime::START, &self.shared, &mut output, written).expect("raft continues");
        }
        output
    }
}
