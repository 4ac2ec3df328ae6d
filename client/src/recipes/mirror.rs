//! Mirroring a range: first all keys as of one revision, then every later change (Go's `mirror`).
//! `kvorumctl make-mirror` uses it.
//!
//! ```no_run
//! # async fn example(client: kvorum_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! use kvorum_client::EventExt;
//! use kvorum_client::recipes::mirror::Mirror;
//!
//! client.put("app/a", "1").await?;
//! let mut mirror = Mirror::begin(&client, "app/").await?;
//! client.put("app/b", "2").await?;
//!
//! let mut base = mirror.base();
//! while let Some(page) = base.next().await {
//!     assert_eq!(page?.kvs[0].key, "app/a");
//! }
//! let mut updates = mirror.updates().await?;
//! assert_eq!(updates.next().await.unwrap()?.events[0].key(), b"app/b");
//! # Ok(()) }
//! ```

use bytes::Bytes;

use crate::client::Client;
use crate::error::Result;
use crate::keys::IntoBytes;
use crate::kv::Pages;
use crate::response::Header;
use crate::watcher::{Watch, WatchError};

/// Keys per page of [`Mirror::base`], as in Go's `mirror`.
const PAGE_KEYS: i64 = 1_000;

/// All keys that begin with a prefix, as of a revision, and their later changes.
#[derive(Clone, Debug)]
pub struct Mirror {
    client: Client,
    prefix: Bytes,
    revision: i64,
}

impl Mirror {
    /// Starts at the current revision.
    ///
    /// # Errors
    /// The errors of a read.
    pub async fn begin(client: &Client, prefix: impl IntoBytes) -> Result<Self> {
        let prefix = prefix.into_bytes();
        let revision = client.get(&prefix).prefix().count_only().await?.revision();
        Ok(Self { client: client.clone(), prefix, revision })
    }

    /// Starts at the given revision, to continue where another mirror ended.
    #[must_use]
    pub fn at_revision(client: &Client, prefix: impl IntoBytes, revision: i64) -> Self {
        Self { client: client.clone(), prefix: prefix.into_bytes(), revision }
    }

    /// The revision at which [`Self::base`] reads the keys.
    #[must_use]
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// All keys as of [`Self::revision`].
    pub fn base(&self) -> Pages {
        self.client.get(&self.prefix).prefix().at_revision(self.revision).pages(PAGE_KEYS)
    }

    /// Watches all changes after [`Self::revision`].
    ///
    /// # Errors
    /// The errors of a watch.
    pub async fn updates(&mut self) -> Result<Watch, WatchError> {
        self.client.watch(&self.prefix).prefix().from_revision(self.revision + 1).await
    }
}
