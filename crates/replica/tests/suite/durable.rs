//! The steps that write and shorten the log, on a simulated disk.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use kvorum_api::{LogIndex, MemberId};
use kvorum_base::clock::MemberTime;
use kvorum_disk::SnapDirectory;
use kvorum_disk::file::SimulatedFileSystem;
use kvorum_disk::wal::{self, Wal, WalMetadata, WalOptions};
use kvorum_node::Start;
use kvorum_node::bootstrap::BootstrapMember;
use kvorum_replica::durable::{FileRetention, Lagging, Purge, Write};
use kvorum_replica::requests::Proposal;
use kvorum_replica::{ApplyBudget, MachineOutput, RaftOutput};
use kvorum_store::memory::MemoryBackend;

use crate::support::Member;

const LOG: &str = "/wal";

/// The only member of a cluster, with a real log of small segments.
struct Logged {
    member: Member,
    disk: SimulatedFileSystem,
    log: Wal,
    snap: SnapDirectory,
}

impl Logged {
    fn new() -> Self {
        let disk = SimulatedFileSystem::new();
        let options = WalOptions { segment_size_bytes: 1_024, ..WalOptions::default() };
        let log = Wal::create(
            Arc::new(disk.clone()),
            Path::new(LOG),
            WalMetadata { node_id: MemberId(1), cluster_id: 1 },
            options,
        );
        let snap = SnapDirectory::open(Arc::new(disk.clone()), Path::new("/snap")).expect("a working disk");
        let founder =
            BootstrapMember { id: MemberId(1), name: "one".to_owned(), peer_urls: vec!["http://one:2380".to_owned()] };
        let member = Member::new(Start::Bootstrap { members: vec![founder] });
        let mut logged = Self { member, disk, log: log.expect("a working disk"), snap };
        logged.step(|_, _| {});
        logged.write();
        logged.apply();
        logged.step(|raft, _| raft.campaign_if_alone());
        logged.write();
        logged
    }

    fn step(&mut self, act: impl FnOnce(&mut kvorum_replica::Raft<usize>, &mut RaftOutput<usize>)) {
        self.member
            .raft
            .step(MemberTime::START, &self.member.shared, &mut RaftOutput::default(), act)
            .expect("raft continues");
    }

    fn propose(&mut self) {
        let proposal = Proposal { id: 0, data: Bytes::new(), deadline: MemberTime::from_millis(1), waiter: 0 };
        self.step(|raft, output| raft.propose(std::iter::once(proposal), output));
    }

    fn append(&mut self, writes: Vec<Write>) {
        for write in writes {
            let Write::Append(append) = write else { panic!("no database was received") };
            let synced = append.append(&mut self.log).and_then(|appended| appended.sync(&mut self.log));
            self.step(|raft, _| raft.handle_synced(&synced.expect("a working disk")));
        }
    }

    fn write(&mut self) {
        let writes = self.member.raft.take_writes();
        self.append(writes);
    }

    fn apply(&mut self) {
        let applied = self.member.machine.apply(
            MemberTime::START,
            &self.member.shared,
            ApplyBudget::All,
            &mut MachineOutput::default(),
        );
        assert!(!applied.expect("valid entries").is_left);
    }

    fn snapshot(&mut self) -> Purge {
        self.apply();
        let committed = self.member.machine.take_commit().commit(&MemoryBackend::new(), &self.member.reader);
        let record = committed.expect("in memory").snapshot().save(&self.snap, Bytes::new());
        record.expect("a working disk").record(&mut self.log).expect("a working disk")
    }
}

/// A start ignores a snapshot beyond the commit index, and the segments before it may be purged.
#[test]
fn a_write_that_waited_does_not_lower_the_commit_index_below_a_snapshot() {
    let mut logged = Logged::new();
    logged.propose();
    logged.write();
    logged.propose();
    let first = logged.member.raft.take_writes();
    // The commit index of this write is that from before the first one.
    logged.step(|raft, _| assert!(raft.consensus_mut().propose(std::iter::once(Bytes::new()))));
    logged.append(first);
    let index = logged.snapshot().index();
    logged.write();
    let snapshots = wal::valid_snapshot_entries(&logged.disk, Path::new(LOG)).expect("a valid log");
    assert_eq!(snapshots.last().map(|snapshot| snapshot.index), Some(index));
}

#[test]
fn the_log_is_kept_for_a_member_that_catches_up_within_a_quarter_of_the_free_disk() {
    for (has_room, keeps) in [(true, true), (false, false)] {
        let mut logged = Logged::new();
        for _ in 0..200 {
            logged.propose();
            logged.write();
        }
        let purge = logged.snapshot();
        let bytes = wal::bytes_from(&logged.disk, Path::new(LOG), LogIndex(100)).expect("a working disk");
        let lagging =
            Lagging { first_entry: LogIndex(100), database_bytes: 0, free_bytes: 3 * bytes - u64::from(!has_room) };
        let kept = FileRetention { segments: 1, snapshots: 1 };
        let first = purge.purge(&logged.disk, Path::new(LOG), &logged.snap, kept, Some(lagging)).first_index;
        assert_eq!(first.map(|first| (70..=100).contains(&first.0)), Some(keeps), "{first:?}");
    }
}
