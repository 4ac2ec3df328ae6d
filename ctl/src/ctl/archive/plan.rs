//! What `restore-keys` intends for each key, from the archive's keys and the cluster's. It writes nothing.

use std::collections::{BTreeSet, HashSet};

use bytes::Bytes;
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use kvorum_client::{Client, Error, KeyValue};

use super::keys::{Archived, Keys, Selection};

/// Keys in one answer of the cluster.
const PAGE_KEYS: i64 = 500;

/// Leases that are looked up at a time.
const LEASE_LOOKUPS_MAX: usize = 32;

/// What the operator allows.
#[derive(Clone, Copy)]
pub struct Options {
    pub overwrites: bool,
    /// Keys whose lease has ended come back without one.
    pub drops_leases: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Create,
    Overwrite,
    /// The key has another value or lease, which stays.
    KeepChanged,
    /// A key with a lease says that its owner lives: a lock, or the address of a service.
    SkipEndedLease,
}

pub struct Planned {
    pub step: Step,
    pub key: Bytes,
    pub value: Bytes,
    /// 0 for none.
    pub lease: i64,
    pub has_lost_lease: bool,
    /// The last change of the key in the cluster, as the plan saw it; 0 if it is absent.
    pub seen_revision: i64,
}

impl Planned {
    pub fn writes(&self) -> bool {
        matches!(self.step, Step::Create | Step::Overwrite)
    }

    pub fn is_restored_in(&self, current: &KeyValue) -> bool {
        current.value == self.value && current.lease == self.lease
    }

    pub fn lose_lease(&mut self, options: Options) {
        self.lease = 0;
        self.has_lost_lease = true;
        if !options.drops_leases {
            self.step = Step::SkipEndedLease;
        }
    }
}

pub struct Plan {
    /// Ordered by key.
    pub keys: Vec<Planned>,
    pub unchanged_count: u64,
    /// Keys that the cluster has and the archive's point lacks. They stay.
    pub newer_count: u64,
}

impl Plan {
    pub async fn make(client: &Client, selection: &Selection, archived: Keys, options: Options) -> Result<Self, Error> {
        let ended = ended_leases(client, archived.by_name.values().map(|key| key.lease)).await?;
        let planned = |(key, archived): (Bytes, Archived)| {
            let value = archived.value;
            let lease = archived.lease;
            let mut planned =
                Planned { step: Step::Create, key, value, lease, has_lost_lease: false, seen_revision: 0 };
            if ended.contains(&lease) {
                planned.lose_lease(options);
            }
            planned
        };
        let mut keys: Vec<Planned> = archived.by_name.into_iter().map(planned).collect();
        let mut unchanged = HashSet::new();
        let mut newer_count = 0;
        let mut pages = selection.get(client).pages(PAGE_KEYS);
        while let Some(page) = pages.next().await {
            for current in page?.kvs {
                let Ok(position) = keys.binary_search_by(|planned| planned.key.cmp(&current.key)) else {
                    newer_count += 1;
                    continue;
                };
                let planned = &mut keys[position];
                planned.seen_revision = current.mod_revision;
                if planned.is_restored_in(&current) {
                    unchanged.insert(planned.key.clone());
                } else if !options.overwrites {
                    planned.step = Step::KeepChanged;
                } else if planned.writes() {
                    planned.step = Step::Overwrite;
                }
            }
        }
        keys.retain(|planned| !unchanged.contains(&planned.key));
        Ok(Self { keys, unchanged_count: unchanged.len() as u64, newer_count })
    }

    pub fn count(&self, step: Step) -> u64 {
        self.keys.iter().filter(|planned| planned.step == step).count() as u64
    }
}

/// Those of the leases that the cluster does not have.
pub async fn ended_leases(client: &Client, leases: impl Iterator<Item = i64>) -> Result<HashSet<i64>, Error> {
    let leases: BTreeSet<i64> = leases.filter(|&lease| lease != 0).collect();
    let lookups = stream::iter(leases).map(|lease| async move {
        let answer = client.lease().time_to_live(lease).await?;
        Ok((answer.ttl < 0).then_some(lease))
    });
    lookups.buffer_unordered(LEASE_LOOKUPS_MAX).try_filter_map(async |ended| Ok(ended)).try_collect().await
}
