//! What a member's raft starts from: a new cluster, or the log and backend of an earlier run.

use kvorum_api::{HardState, LogEntry, LogIndex, Position, raftpb};

use crate::bootstrap::{BOOTSTRAP_TERM, BootstrapMember, bootstrap_entries};

/// The initial state of raft.
pub enum Start {
    /// A new cluster: nothing is on disk yet.
    Bootstrap { members: Vec<BootstrapMember> },
    /// A restart from what the write-ahead log and the backend hold.
    Restart {
        hard_state: HardState,
        conf_state: raftpb::ConfState,
        /// The position of the snapshot that `entries` follow.
        snapshot: Position,
        /// Normal entries up to `applied` may lack their data.
        entries: Vec<LogEntry>,
        /// The last index that the backend holds. Later entries are applied again.
        applied: LogIndex,
    },
}

pub(super) struct StartParts {
    pub(super) bootstrap: bool,
    pub(super) hard_state: HardState,
    pub(super) conf_state: raftpb::ConfState,
    pub(super) snapshot: Position,
    pub(super) entries: Vec<LogEntry>,
    pub(super) applied: LogIndex,
}

impl Start {
    pub(super) fn into_parts(self) -> StartParts {
        match self {
            Self::Bootstrap { members } => {
                let entries = bootstrap_entries(&members);
                let mut voters: Vec<u64> = members.iter().map(|member| member.id.0).collect();
                voters.sort_unstable();
                StartParts {
                    bootstrap: true,
                    // As in etcd, the entries count as committed, and members may vote before they have applied them.
                    // The entries stay in the log for members that join later.
                    hard_state: HardState { term: BOOTSTRAP_TERM, vote: None, commit: LogIndex(entries.len() as u64) },
                    conf_state: raftpb::ConfState { voters, ..raftpb::ConfState::default() },
                    snapshot: Position::default(),
                    entries,
                    applied: LogIndex::default(),
                }
            }
            Self::Restart { hard_state, conf_state, snapshot, entries, applied } => {
                let last = entries.last().map_or(snapshot.index, |entry| entry.index);
                // The stored commit index may lag behind, but every entry that the backend has applied was committed.
                let commit = hard_state.commit.max(applied).min(last);
                StartParts {
                    bootstrap: false,
                    hard_state: HardState { commit, ..hard_state },
                    conf_state,
                    snapshot,
                    entries,
                    applied: applied.min(last),
                }
            }
        }
    }
}
