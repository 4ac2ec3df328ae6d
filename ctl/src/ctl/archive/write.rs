//! Carries out the plan of `restore-keys`. Each transaction requires that its keys are as the plan saw them, so it
//! cannot undo another client's write, and a second copy of it does nothing.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kvorum_client::kv::{BATCH_BYTES_MAX, BATCH_OPERATIONS_MAX};
use kvorum_client::{Client, Compare, Error, ErrorKind, EtcdError, Get, KeyValue, Put};

use super::plan::{Options, Planned, ended_leases};

/// How long to try one transaction while the cluster does not answer, and how often.
const RETRY_TIME_MAX: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// What a key adds to a transaction apart from its name and value.
const KEY_OVERHEAD_BYTES: usize = 48;

/// Why a key of the plan was not written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    Changed,
    LeaseEnded,
    TooLarge,
}

pub struct Writer<'a> {
    client: &'a Client,
    options: Options,
    /// Both are halved when the cluster's limits prove lower.
    operations_max: usize,
    bytes_max: usize,
    pub waiting: VecDeque<Planned>,
    pub restored_count: u64,
    pub left_out: Vec<(Bytes, Obstacle)>,
}

impl<'a> Writer<'a> {
    pub fn new(client: &'a Client, keys: Vec<Planned>, options: Options) -> Self {
        Self {
            client,
            options,
            operations_max: BATCH_OPERATIONS_MAX,
            bytes_max: BATCH_BYTES_MAX,
            waiting: keys.into_iter().filter(Planned::writes).collect(),
            restored_count: 0,
            left_out: Vec::new(),
        }
    }

    /// Settles at least one of the waiting keys. After an error, those of one transaction may have been written.
    pub async fn write_next(&mut self) -> Result<(), Error> {
        let began = Instant::now();
        let waiting_count = self.waiting.len();
        // The keys of the last transaction without an answer. A later one has the same keys, or the first of them.
        let mut in_doubt_count = 0;
        while self.waiting.len() == waiting_count {
            match self.attempt(&mut in_doubt_count).await {
                Err(error) if error.is_transient() && began.elapsed() < RETRY_TIME_MAX => {
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
                outcome => outcome?,
            }
        }
        Ok(())
    }

    async fn attempt(&mut self, in_doubt_count: &mut usize) -> Result<(), Error> {
        if *in_doubt_count > 0 && self.settle(*in_doubt_count, true).await? {
            return Ok(());
        }
        let (count, bytes) = self.next_size();
        let keys = || self.waiting.iter().take(count);
        let compares = keys().map(|key| Compare::mod_revision(key.key.clone()).equals(key.seen_revision));
        let puts: Vec<_> =
            keys().map(|key| Put::new(key.key.clone(), key.value.clone()).with_lease(key.lease)).collect();
        let error = match self.client.txn().when(compares).then(puts).await {
            Ok(answer) if answer.succeeded => {
                self.waiting.drain(..count);
                self.restored_count += count as u64;
                return Ok(());
            }
            Ok(_) => return self.settle(count, *in_doubt_count > 0).await.map(drop),
            Err(error) => error,
        };
        match error.kind() {
            ErrorKind::Etcd(EtcdError::TooManyOps) if count > 1 => self.operations_max = count / 2,
            ErrorKind::Etcd(EtcdError::RequestTooLarge) | ErrorKind::TooLarge if count > 1 => {
                self.bytes_max = bytes / 2
            }
            ErrorKind::Etcd(EtcdError::RequestTooLarge) | ErrorKind::TooLarge => {
                self.left_out.extend(self.waiting.pop_front().map(|key| (key.key, Obstacle::TooLarge)));
            }
            ErrorKind::Etcd(EtcdError::LeaseNotFound) => self.drop_ended_leases(count, error).await?,
            _ => {
                if error.maybe_applied() {
                    *in_doubt_count = count;
                }
                return Err(error);
            }
        }
        Ok(())
    }

    /// The keys of the next transaction, at least one, and their bytes.
    fn next_size(&self) -> (usize, usize) {
        let mut count = 0;
        let mut bytes = 0;
        for key in self.waiting.iter().take(self.operations_max) {
            let with_key = bytes + 2 * key.key.len() + key.value.len() + KEY_OVERHEAD_BYTES;
            if count > 0 && with_key > self.bytes_max {
                break;
            }
            count += 1;
            bytes = with_key;
        }
        (count, bytes)
    }

    /// Reads the first keys, and settles those that are not as the plan saw them. Returns whether there were any.
    async fn settle(&mut self, count: usize, may_be_written: bool) -> Result<bool, Error> {
        let gets: Vec<_> = self.waiting.iter().take(count).map(|key| Get::new(key.key.clone())).collect();
        let answers = self.client.kv().batch(gets).await.map_err(|failed| failed.error)?;
        let current: Vec<Option<KeyValue>> =
            answers.into_iter().map(|answer| answer.into_get()?.kvs.into_iter().next()).collect();
        let revision = |current: &Option<KeyValue>| current.as_ref().map_or(0, |current| current.mod_revision);
        let is_restored = |key: &Planned, current: &Option<KeyValue>| current.iter().any(|it| key.is_restored_in(it));
        // A transaction writes all its keys or none. If it was executed, an absent key was deleted after it.
        let was_written = may_be_written && self.waiting.iter().zip(&current).any(|(key, it)| is_restored(key, it));
        let keys: Vec<Planned> = self.waiting.drain(..count).collect();
        let mut has_settled = false;
        for (key, current) in keys.into_iter().zip(&current).rev() {
            if is_restored(&key, current) {
                self.restored_count += 1;
            } else if was_written || revision(current) != key.seen_revision {
                self.left_out.push((key.key, Obstacle::Changed));
            } else {
                self.waiting.push_front(key);
                continue;
            }
            has_settled = true;
        }
        Ok(has_settled)
    }

    /// A lease of the first keys has ended since the plan was made.
    async fn drop_ended_leases(&mut self, count: usize, refusal: Error) -> Result<(), Error> {
        let ended = ended_leases(self.client, self.waiting.iter().take(count).map(|key| key.lease)).await?;
        if ended.is_empty() {
            return Err(refusal);
        }
        self.waiting.retain_mut(|key| {
            if ended.contains(&key.lease) {
                key.lose_lease(self.options);
            }
            if !key.writes() {
                self.left_out.push((key.key.clone(), Obstacle::LeaseEnded));
            }
            key.writes()
        });
        Ok(())
    }
}
