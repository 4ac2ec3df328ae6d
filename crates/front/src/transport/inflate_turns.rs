//! Lets the compressed requests of a connection wait for their turn. A few bytes can inflate to megabytes, so a thread
//! inflates one request of a connection, and then serves all others that are ready.

use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};

use tokio::sync::Mutex;
use tokio::task::JoinHandle;

/// The queue of one connection.
#[derive(Clone, Default)]
pub struct InflateTurns(Rc<Mutex<()>>);

/// A place in the queue. It has a task of its own, so that a call that has stopped reading delays no other.
pub struct Turn(JoinHandle<()>);

impl InflateTurns {
    pub fn join(&self) -> Turn {
        let queue = Rc::clone(&self.0);
        Turn(tokio::task::spawn_local(async move {
            let _first = queue.lock().await;
            tokio::task::yield_now().await;
        }))
    }
}

impl Turn {
    /// Ready, once, when the request may be inflated.
    pub fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        Pin::new(&mut self.0).poll(context).map(drop)
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.0.abort();
    }
}
