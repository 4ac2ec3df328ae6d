//! Which client sent the requests that wait for their log entries. The log itself names only the user, and for some
//! requests not even that.

use std::net::SocketAddr;
use std::sync::Arc;

use kvorum_replica::requests::RequestMap;
use parking_lot::Mutex;

use super::line::Object;
use crate::limits::AUDITED_REQUESTERS_MAX;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Requester {
    /// `None` for a client on a Unix socket.
    pub client: Option<SocketAddr>,
    /// The user, for requests whose log entry does not name it.
    pub user: Option<Arc<str>>,
}

tokio::task_local! {
    static CURRENT: Requester;
}

impl Requester {
    /// The client for whose call the current task works.
    pub fn current() -> Option<Self> {
        CURRENT.try_with(Clone::clone).ok()
    }

    /// Works on a call of this client, if it is known.
    pub async fn work_for<T>(requester: Option<Self>, work: impl Future<Output = T>) -> T {
        match requester {
            Some(requester) => CURRENT.scope(requester, work).await,
            None => work.await,
        }
    }

    pub fn write(&self, line: &mut Object<'_>) {
        if let Some(user) = &self.user {
            line.bytes("user", user.as_bytes());
        }
        if let Some(client) = self.client {
            line.address("client", client);
        }
    }
}

/// Requesters by request id. Requests that are never applied are forgotten after as many others.
#[derive(Default)]
pub struct Requesters(Mutex<Generations>);

#[derive(Default)]
struct Generations {
    newer: RequestMap<Requester>,
    older: RequestMap<Requester>,
}

impl Requesters {
    pub fn record(&self, requesters: impl IntoIterator<Item = (u64, Requester)>) {
        let mut generations = self.0.lock();
        if generations.newer.len() >= AUDITED_REQUESTERS_MAX {
            generations.older = std::mem::take(&mut generations.newer);
        }
        generations.newer.extend(requesters);
    }

    pub fn take(&self, request_id: u64) -> Option<Requester> {
        let mut generations = self.0.lock();
        generations.newer.remove(&request_id).or_else(|| generations.older.remove(&request_id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_that_are_never_applied_are_forgotten() {
        let requesters = Requesters::default();
        let count = 3 * AUDITED_REQUESTERS_MAX as u64;
        for id in 0..count {
            requesters.record([(id, Requester::default())]);
        }
        assert_eq!(requesters.take(0), None);
        assert_eq!(requesters.take(count - 1), Some(Requester::default()));
        assert_eq!(requesters.take(count - 1), None);
        let generations = requesters.0.lock();
        assert!(generations.newer.len() + generations.older.len() <= 2 * AUDITED_REQUESTERS_MAX);
    }
}
