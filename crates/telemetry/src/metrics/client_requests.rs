//! Counts calls by the API version that their clients name. The versions are a fixed list, so no client can add series.

use kvorum_base::instruments::{Counter, Page, labels};

use kvorum_api::GrpcMethod;

const NAME: &str = "etcd_server_client_requests_total";

/// The versions 3.0 to 3.15 have series of their own. All other calls count as `unknown`.
const MINOR_VERSIONS: usize = 16;

const TYPES: [&str; 2] = ["unary", "stream"];

/// For each minor version and then for `unknown`, a counter for each of [`TYPES`].
#[derive(Default)]
pub struct ClientRequests([[Counter; TYPES.len()]; MINOR_VERSIONS + 1]);

impl ClientRequests {
    /// `version` is the header `client-api-version`.
    pub fn count(&self, method: GrpcMethod, version: Option<&[u8]>) {
        let minor = version.and_then(minor_version).unwrap_or(MINOR_VERSIONS);
        self.0[minor][usize::from(method.is_streaming())].increment();
    }

    pub(super) fn render(&self, page: &mut Page) {
        page.family(NAME, "counter", "Calls by the API version of the client: 3.0 to 3.15, or unknown.");
        for (minor, counters) in self.0.iter().enumerate() {
            let version = if minor < MINOR_VERSIONS { format!("3.{minor}") } else { "unknown".to_owned() };
            for (kind, counter) in TYPES.iter().zip(counters).filter(|(_, counter)| counter.value() > 0) {
                page.sample(NAME, &labels(&[("client_api_version", &version), ("type", kind)]), counter.value() as f64);
            }
        }
    }
}

/// The 7 of `3.7` or `3.7.1`.
fn minor_version(version: &[u8]) -> Option<usize> {
    let minor = version.strip_prefix(b"3.")?.split(|byte| *byte == b'.').next()?;
    str::from_utf8(minor).ok()?.parse().ok().filter(|minor| *minor < MINOR_VERSIONS)
}
