//! Labels each received message with what its connection shows about the sender. Streams, posts and databases all pass
//! through [`label`], so consensus need not guess from what a message lacks.

use kvorum_api::raftpb::Message;

use crate::{Arrival, Dialect};

/// Adds to the history in a message whether its sender keeps none, and whether anybody could have sent it. `dialect` is
/// what the sender announced in the headers of this connection.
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
