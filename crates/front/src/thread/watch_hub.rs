//! Connects the thread's watch hub to the member: to its history, its permissions and the fields of its headers.

use std::rc::Rc;
use std::sync::Arc;

use kvorum_member::core::Core;
use kvorum_store::{Access, Reader};
use kvorum_watch::{HeaderSource, StoreHistory, WatchConfig, WatchHub, WatchPermits};

/// Creates the hub of this thread.
pub fn attach_watch_hub(core: &Arc<Core>, config: WatchConfig) -> Rc<WatchHub> {
    let header = Rc::new(CoreHeader(Arc::clone(core)));
    let history = Rc::new(StoreHistory(core.reader.clone()));
    core.publisher.attach(config, header, history, Rc::new(StorePermits(core.reader.clone())))
}

/// Answers permission checks from the store.
struct StorePermits(Reader);

impl WatchPermits for StorePermits {
    fn generation(&self) -> u64 {
        self.0.auth_generation()
    }

    fn permits(&self, user: Option<&str>, key: &[u8], range_end: &[u8]) -> bool {
        self.0.auth().permits(user.unwrap_or_default(), Access::Read, key, range_end)
    }
}

/// Supplies the fields of the response headers.
struct CoreHeader(Arc<Core>);

impl HeaderSource for CoreHeader {
    fn cluster_id(&self) -> u64 {
        self.0.config.cluster_id
    }

    fn member_id(&self) -> u64 {
        self.0.config.member_id.0
    }

    fn store_revision(&self) -> i64 {
        self.0.reader.revision()
    }

    fn raft_term(&self) -> u64 {
        #[cfg(debug_assertions)]
        self.0.panic_points.strike(kvorum_member::core::PanicPoint::WatchHeader);
        self.0.status.term().0
    }
}
