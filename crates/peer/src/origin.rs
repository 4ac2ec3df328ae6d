//! Labels each received raft message with what its connection reveals about the sender. Messages from streams, posts
//! and snapshots all pass through [`label`], so consensus never has to guess why a message lacks `history`, Kvorum's
//! extra field that helps to detect lost data and data from before a restore.

use kvorum_api::raftpb::Message;

use crate::{Arrival, Dialect};

/// Records in the message's `history` field what the connection reveals about the sender. `not_kept` is set if the
/// field is absent because the sender, like etcd, never sends it. `unverified` is set if a message with the field came
/// as an HTTP POST, so that anybody could have sent it.
///
/// `dialect` is what the sender announced in the headers of this connection.
pub fn label(message: &mut Message, dialect: Dialect, arrival: Arrival) {
    if dialect == Dialect::Etcd && message.history.is_none() {
        message.history.get_or_insert_default().not_kept = Some(true);
    }
    if arrival == Arrival::Post
        && let Some(history) = &mut message.history
    {
        history.unverified = Some(true);
    }
}
