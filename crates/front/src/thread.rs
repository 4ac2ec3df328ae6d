//! The parts that the calls of one connection thread share. Each has one job, and none knows a service. They stay on
//! their thread: other threads reach it only through its [`Mailbox`](kvorum_member::core::Mailbox) and the watch
//! publisher.
//!
//! - [`callers`] identifies callers and checks their permissions.
//! - [`leader_wait`] holds calls that require a leader during an election.
//! - [`proposals`] and [`reads`] gather the writes and linearizable reads of one turn of the event loop, and keep them
//!   until raft answers. The [`flush_signal`] tells that there are some.
//! - [`replies`] ends calls and counts them ([`ended_call`]); [`streams`] sends the responses of streaming calls.
//! - [`slices`] lets small calls pass between the slices of bulk work, and [`turns`] limits how much of it runs.
//!   [`rounds`] lets them pass between the streams of a fan-out.
//! - [`reader_pool`] reads the database, and [`short_reads`] batches that work.
//! - [`watch_hub`] connects the thread's watchers to the member.

mod callers;
mod ended_call;
mod flush_signal;
mod leader_wait;
mod proposals;
mod reader_pool;
mod reads;
mod replies;
mod rounds;
mod short_reads;
mod slices;
mod streams;
mod turns;
mod watch_hub;

use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::task::ready;

use kvorum_admission::{Account, Purpose};
use kvorum_member::core::Core;

pub use callers::Callers;
pub use flush_signal::FlushSignal;
pub use leader_wait::LeaderCheck;
pub use proposals::{Proposals, wait_for_room};
pub use reader_pool::{on_reader_pool, read_status, timed_read};
pub use reads::{Reads, linearize};
pub use replies::{Answer, LongReply, Replies, StreamedCall};
pub use rounds::Rounds;
pub use slices::{end_slice, next_slice};
pub use streams::{ServerStream, StreamAborted, interruption, left_behind, refusal_while_left_behind};
pub use turns::{Turn, Turns};
pub use watch_hub::attach_watch_hub;

/// The parts that go with a call from its start to its end. Code that needs only one or two of them takes those.
pub struct CallContext {
    pub core: Arc<Core>,
    pub callers: Callers,
    pub replies: Rc<Replies>,
}

/// Starts the task of a call that may wait in a queue without a limit, and counts its memory for the connection.
///
/// Thousands of these tasks can be ready at once, and each may allocate much. So none runs while the thread must first
/// measure the process, or evict connections.
pub fn spawn_counted(account: &Rc<Account>, task: impl Future<Output = ()> + 'static) {
    let (held, mut task) = (account.charge(Purpose::Call, size_of_val(&task)), Box::pin(task));
    tokio::task::spawn_local(poll_fn(move |context| {
        ready!(held.account().poll_may_run(context));
        task.as_mut().poll(context)
    }));
}
