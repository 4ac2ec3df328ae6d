//! Labels each received raft message with what its connection reveals about the sender. Messages from streams, posts
//! and snapshots all pass through [`label`], so consensus never has to guess why a message lacks a history.

use kvorum_api::raftpb::Message;

use crate::{Arrival, Dialect};

/// Sets two flags in the message's `history`. `not_kept` says that the sender keeps no history, like etcd. `unverified`
/// says that the message was posted, so anybody could have sent it.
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
