//! Clients that work during the whole year. Each writes its own keys in turn and reads a key before and after it writes it,
//! so that it notices lost writes and stale reads. At the end of each chapter, it checks all of its keys.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kvorum_client::Client;

use crate::migration::clients::Shared;

/// Keys of each client.
const KEYS: usize = 50;

/// How long a client may take at the end of a chapter until a write succeeds and all keys are read: long enough for any busy
/// machine.
const PATIENCE: Duration = Duration::from_secs(300);

/// Pause before a read that tells a stale response from a lost write, or that failed, is repeated.
const REPEAT: Duration = Duration::from_millis(50);

/// What a client knows about one of its keys.
#[derive(Clone, Debug, Default)]
struct Known {
    /// The last acknowledged value.
    value: Option<Bytes>,
    /// Values of writes that failed, but may have been executed, or may still be.
    in_doubt: Vec<Bytes>,
}

impl Known {
    fn allows(&self, found: &Option<Bytes>) -> bool {
        *found == self.value || found.as_ref().is_some_and(|found| self.in_doubt.contains(found))
    }
}

/// A client with its keys; it survives the chapters.
pub struct Worker {
    number: usize,
    client: Client,
    keys: Vec<Known>,
    writes: usize,
}

impl Worker {
    pub fn new(number: usize, client: Client) -> Worker {
        Worker { number, client, keys: vec![Known::default(); KEYS], writes: 0 }
    }

    fn key(&self, index: usize) -> Bytes {
        format!("work/{}/{index}", self.number).into()
    }

    /// Works until the chapter is over and a write has succeeded after that. Then checks all keys.
    pub async fn work(mut self, shared: Arc<Shared>, pause: Duration) -> Worker {
        let mut over = None;
        loop {
            let is_over = shared.is_over();
            let index = self.writes % KEYS;
            self.read(index, &shared).await;
            let is_written = self.write(index, &shared).await;
            self.read(index, &shared).await;
            if is_over && is_written {
                break;
            }
            if is_over && over.get_or_insert_with(Instant::now).elapsed() > PATIENCE {
                shared.report_violation(format!("client {} can no longer write", self.number));
                return self;
            }
            tokio::time::sleep(pause).await;
        }
        for index in 0..KEYS {
            let began = Instant::now();
            while !self.read(index, &shared).await {
                if began.elapsed() > PATIENCE {
                    shared.report_violation(format!("client {} can no longer read", self.number));
                    return self;
                }
                tokio::time::sleep(REPEAT).await;
            }
        }
        self
    }

    /// Writes a new value, and returns whether that was acknowledged.
    async fn write(&mut self, index: usize, shared: &Shared) -> bool {
        self.writes += 1;
        let value = Bytes::from(format!("{}-{}", self.number, self.writes));
        let begun = shared.begin();
        let written = self.client.put(self.key(index), value.clone()).await;
        shared.count(true, begun, written.as_ref().err());
        match written {
            Ok(_) => self.keys[index].value = Some(value),
            Err(ref error) if error.maybe_applied() => self.keys[index].in_doubt.push(value),
            Err(_) => return false,
        }
        written.is_ok()
    }

    /// Checks that a linearizable read returns the last acknowledged write, or one whose outcome is unknown. Returns false
    /// if the read failed.
    async fn read(&mut self, index: usize, shared: &Shared) -> bool {
        let begun = shared.begin();
        let answer = self.value(index).await;
        shared.count(false, begun, answer.as_ref().err());
        let Ok(found) = answer else { return false };
        let known = &mut self.keys[index];
        if known.allows(&found) {
            // A write takes effect only once.
            known.in_doubt.retain(|value| Some(value) != found.as_ref());
            known.value = found;
            return true;
        }
        tokio::time::sleep(REPEAT).await;
        // The violation counts even if this read fails.
        let again = self.value(index).await.ok();
        let known = &mut self.keys[index];
        let what = match &again {
            Some(again) if known.allows(again) => "stale read",
            Some(_) => "lost write",
            None => "stale read or lost write",
        };
        shared.report_violation(format!(
            "{what}: work/{}/{index} is {found:?} instead of {:?}",
            self.number, known.value
        ));
        known.value = again.unwrap_or(found);
        true
    }

    async fn value(&self, index: usize) -> Result<Option<Bytes>, kvorum_client::Error> {
        Ok(self.client.get(self.key(index)).await?.kvs.into_iter().next().map(|kv| kv.value))
    }
}
