//! What a member tells the others at its peer port before it runs raft.

use kvorum_api::MemberId;

use crate::PeerMembers;
use crate::survey::Standing;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StartupDisk {
    Empty {
        /// The member has learned that its cluster exists.
        knows_cluster: bool,
    },
    /// The member cannot use its files, which may still hold data. It tells others only that its cluster exists.
    Unusable,
    Data {
        member_id: MemberId,
        cluster: PeerMembers,
    },
    /// The member waits, because its disk is an older copy.
    OlderCopy {
        standing: Box<Standing>,
        cluster: PeerMembers,
    },
}
