//! The proxy's own metrics, with etcd's names.

use kvorum_base::instruments::{Counter, Gauge, Page};

/// Counters of the whole proxy.
#[derive(Default)]
pub struct Metrics {
    pub coalesced_watches: Gauge,
    pub coalesced_events: Counter,
    pub cached_replies: Gauge,
    pub cache_hits: Counter,
    pub cache_misses: Counter,
}

impl Metrics {
    /// The page in Prometheus' text format.
    pub fn render(&self) -> String {
        let mut page = Page::default();
        let name = |name: &str| format!("etcd_grpc_proxy_{name}_total");
        let total = "Total number of";
        self.cache_hits.render(&mut page, &name("cache_hits"), "gauge", &format!("{total} cache hits"));
        self.cached_replies.render(&mut page, &name("cache_keys"), "gauge", &format!("{total} keys/ranges cached"));
        self.cache_misses.render(&mut page, &name("cache_misses"), "gauge", &format!("{total} cache misses"));
        self.coalesced_events.render(
            &mut page,
            &name("events_coalescing"),
            "counter",
            &format!("{total} events coalescing"),
        );
        self.coalesced_watches.render(
            &mut page,
            &name("watchers_coalescing"),
            "gauge",
            &format!("{total} current watchers coalescing"),
        );
        page.into_text()
    }
}
