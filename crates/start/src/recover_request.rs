//! How `kvorumutl recover` talks to a member: through files in its data directory. So the tool needs neither the
//! member's certificates nor a login, which a cluster without a quorum could not give, and no remote client can do what
//! the tool does.
//!
//! The member removes a request when it replies, and the tool removes the reply. An order counts only while the tool
//! waits: if it were obeyed days later, the others could have returned and taken writes meanwhile.

use kvorum_api::Position;
use kvorum_cluster::lost_majority::Census;
use kvorum_disk::{DiskError, Marker, MemberFiles, OpenMode};
use serde::{Deserialize, Serialize};

use crate::notes::{read_json, write_json};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoverRequest {
    /// A random number, which the reply repeats.
    pub nonce: u64,
    /// `None` asks only for a census.
    pub order: Option<RecoverOrder>,
    /// The tool had ended when the request was read.
    #[serde(skip)]
    pub is_abandoned: bool,
}

/// The operator's order to continue the cluster from this member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoverOrder {
    /// The end of the log that the operator was shown.
    pub last: Position,
    /// The time in the name of the copy that must be made first. `None` if none is wanted.
    pub copy_unix_seconds: Option<u64>,
}

#[derive(Serialize, Deserialize)]
struct Reply {
    nonce: u64,
    census: Census,
}

impl RecoverRequest {
    /// A request that cannot be read counts as missing, so that it never keeps a member from starting.
    pub fn read(files: &MemberFiles) -> Option<Self> {
        let request: Self = read_json(files, Marker::RecoverRequest).ok()?.intact()?;
        let lock = files.file_system.open(&files.path(Marker::RecoverLock), OpenMode::ReadWrite);
        Some(Self { is_abandoned: lock.and_then(|file| file.try_lock()).unwrap_or(true), ..request })
    }

    pub fn write(&self, files: &MemberFiles) -> Result<(), DiskError> {
        write_json(files, Marker::RecoverRequest, self)
    }

    /// Ends the request. A reply to an order that has no veto says that the order was carried out.
    pub fn reply(&self, files: &MemberFiles, census: Census) -> Result<(), DiskError> {
        files.remove(Marker::RecoverRequest)?;
        if self.is_abandoned {
            return files.remove(Marker::RecoverLock);
        }
        if let Err(error) = write_json(files, Marker::RecoverReply, &Reply { nonce: self.nonce, census }) {
            tracing::warn!(%error, "cannot reply to `kvorumutl recover`");
        }
        Ok(())
    }

    /// Removes and returns the reply to this request, if it has arrived.
    pub fn take_reply(&self, files: &MemberFiles) -> Result<Option<Census>, DiskError> {
        let reply = read_json::<Reply>(files, Marker::RecoverReply)?.intact();
        let Some(reply) = reply.filter(|reply| reply.nonce == self.nonce) else { return Ok(None) };
        files.remove(Marker::RecoverReply)?;
        Ok(Some(reply.census))
    }
}
