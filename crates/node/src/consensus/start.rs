//! What a member's raft starts from: a new cluster, or the log and backend of an earlier run.

use kvorum_api::{HardState, LogEntry, raftpb};

use crate::bootstrap::{BOOTSTRAP_TERM, BootstrapMember, bootstrap_entries};

/// The initial state of raft.
pub enum Start {
    /// A new cluster: nothing is on disk yet.
    Bootstrap { members: Vec<BootstrapMember> },
    /// What the write-ahead log and the backend hold.
    Restart {
        hard_state: HardState,
        conf_state: raftpb::ConfState,
        /// Index and term of the snapshot that the log was opened at.
        snapshot: (u64, u64),
        entries: Vec<LogEntry>,
        /// The last index that the backend holds. Later entries are applied again.
        applied: u64,
    },
}

pub(super) struct StartParts {
    pub(super) bootstrap: bool,
    pub(super) hard_state: HardState,
    pub(super) conf_state: raftpb::ConfState,
    pub(super) snapshot: (u64, u64),
    pub(super) entries: Vec<LogEntry>,
    pub(super) applied: u64,
}

impl Start {
    pub(super) fn into_parts(self) -> StartParts {
        match self {
            Self::Bootstrap { members } => {
                let entries = bootstrap_entries(&members);
                let mut voters: Vec<u64> = members.iter().map(|member| member.id).collect();
                voters.sort_unstable();
                StartParts {
                    bootstrap: true,
                    // As in etcd, the entries count as committed, and members may vote before they have applied them.
                    // The entries stay in the log for members that join later.
                    hard_state: HardState { term: BOOTSTRAP_TERM, vote: 0, commit: entries.len() as u64 },
                    conf_state: raftpb::ConfState { voters, ..raftpb::ConfState::default() },
                    snapshot: (0, 0),
                    entries,
                    applied: 0,
                }
            }
            Self::Restart { hard_state, conf_state, snapshot, entries, applied } => {
                let last = entries.last().map_or(snapshot.0, |entry| entry.index);
                // The commit index is written lazily; what the backend holds was committed.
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
