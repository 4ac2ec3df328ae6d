//! Why a running member cannot serve clients, and how it refuses them.
//!
//! Suppose that one member of three has a damaged database. If it kept its connections and answered `Unavailable`, Go's
//! client would still send it every third call, and would not repeat the writes among them. The only failure that all
//! client libraries handle is a dead member. So a member that cannot serve *looks dead*: it ends its connections, and
//! closes new ones before they are ready. Probes, Prometheus and the tools that examine this very member still get
//! answers (`crates/front/src/turning_away.rs`).

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::watch;

/// A reason for which a member serves no data. Of several reasons, clients learn the first in this list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outage {
    /// The member has not begun to serve.
    Starting,
    /// See `integrity::damage`.
    DamagedDatabase,
    /// See `recovery::lost_files`.
    LostFiles,
    /// Another cluster answers at the addresses of the other members. See `recovery::misplaced_data`.
    ReplacedCluster,
    /// The member was removed from its cluster, and is about to stop.
    Removed,
}

impl Outage {
    /// The message for a client. It names no path, so anybody may see it.
    pub fn text(self) -> &'static str {
        match self {
            Self::Starting => "this member serves no clients yet; use another member, and see `kvorumctl why`",
            Self::DamagedDatabase => "this member's database is damaged; use another member, and see `kvorumctl why`",
            Self::LostFiles => "this member has lost its files; use another member, and see `kvorumctl why`",
            Self::ReplacedCluster => "this member's cluster was replaced; use another member, and see `kvorumctl why`",
            Self::Removed => "this member was removed from its cluster; use another member",
        }
    }
}

/// What becomes of clients during an outage. With several outages, the last in this list applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClientTreatment {
    /// Calls fail with the reason. This is for a member whose clients have no other member to go to.
    Error,
    /// New connections wait, as they do during a start of etcd.
    Queue,
    /// Connections end, so that their clients use other members.
    LookDead,
}

type Current = BTreeMap<Outage, ClientTreatment>;

/// The present outages of a member. A new member is starting, and queues its clients.
pub struct Outages {
    current: watch::Sender<Current>,
    /// Whether `current` has an entry. Every call checks this copy, which needs no lock.
    is_any: AtomicBool,
}

impl Default for Outages {
    fn default() -> Self {
        Self { current: watch::Sender::new([(Outage::Starting, ClientTreatment::Queue)].into()), is_any: true.into() }
    }
}

impl Outages {
    /// Begins an outage, or changes how it refuses clients.
    pub fn begin(&self, outage: Outage, refusal: ClientTreatment) {
        self.current.send_if_modified(|current| {
            self.is_any.store(true, Ordering::Release);
            current.insert(outage, refusal) != Some(refusal)
        });
    }

    pub fn end(&self, outage: Outage) {
        self.current.send_if_modified(|current| {
            let has_ended = current.remove(&outage).is_some();
            self.is_any.store(!current.is_empty(), Ordering::Release);
            has_ended
        });
    }

    pub fn has(&self, outage: Outage) -> bool {
        self.current.borrow().contains_key(&outage)
    }

    /// The outage that clients learn; `None` while the member serves.
    pub fn first(&self) -> Option<Outage> {
        self.is_any.load(Ordering::Acquire).then(|| first_of(&self.current.borrow()))?
    }

    /// Whether ordinary clients get no answers: their connections wait or are closed.
    pub fn is_silent(&self) -> bool {
        self.is_any.load(Ordering::Acquire) && refusal_of(&self.current.borrow()) > Some(ClientTreatment::Error)
    }

    /// How clients are refused; `None` while the member serves.
    pub fn refusal(&self) -> Option<ClientTreatment> {
        refusal_of(&self.current.borrow())
    }

    /// Completes once [`Self::refusal`] is as awaited.
    pub async fn until(&self, is_awaited: impl Fn(Option<ClientTreatment>) -> bool) {
        // The sender lives as long as `self`.
        drop(self.current.subscribe().wait_for(|current| is_awaited(refusal_of(current))).await);
    }

    /// Completes once there is an outage that `is_awaited`, and returns it.
    pub async fn until_begun(&self, is_awaited: impl Fn(Outage) -> bool) -> Outage {
        let mut current = self.current.subscribe();
        loop {
            if let Some(outage) = current.borrow_and_update().keys().copied().find(|outage| is_awaited(*outage)) {
                return outage;
            }
            // The sender lives as long as `self`.
            drop(current.changed().await);
        }
    }
}

fn first_of(current: &Current) -> Option<Outage> {
    current.keys().next().copied()
}

fn refusal_of(current: &Current) -> Option<ClientTreatment> {
    current.values().max().copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_serves_only_when_its_last_outage_has_ended() {
        let outages = Outages::default();
        outages.begin(Outage::LostFiles, ClientTreatment::Error);
        assert_eq!((outages.first(), outages.refusal()), (Some(Outage::Starting), Some(ClientTreatment::Queue)));

        outages.begin(Outage::ReplacedCluster, ClientTreatment::LookDead);
        outages.end(Outage::Starting);
        assert_eq!((outages.first(), outages.is_silent()), (Some(Outage::LostFiles), true));

        outages.end(Outage::ReplacedCluster);
        assert_eq!((outages.first(), outages.is_silent()), (Some(Outage::LostFiles), false));

        outages.end(Outage::LostFiles);
        assert_eq!((outages.first(), outages.refusal()), (None, None));
    }
}
