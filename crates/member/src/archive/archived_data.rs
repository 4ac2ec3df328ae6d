//! Asks the archive whether it holds data, before a member founds a cluster. Data in the archive show that a cluster
//! existed before, which the operator should restore instead.
//!
//! If the archive does not answer, the member founds the cluster anyway, and keeps asking while it runs.

use std::sync::Arc;
use std::time::Duration;

use kvorum_archive::{Archive, Objects, Timeline};
use kvorum_cluster::verdict::Archived;
use tokio::sync::watch;

/// The pause after an attempt that has failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// A background request for the last revision of each timeline in the archive. The request is retried until the archive
/// answers, or until this value is dropped.
pub struct ArchiveLookup(watch::Receiver<Outcome>);

enum Outcome {
    Pending,
    Failed,
    /// The end of each timeline, the oldest timeline first.
    Answered(Vec<Archived>),
}

impl ArchiveLookup {
    /// Starts the request on a thread of its own, because a folder on a network file system may block that thread
    /// forever.
    pub fn ask(objects: Arc<dyn Objects>) -> std::io::Result<Self> {
        let (outcome, receiver) = watch::channel(Outcome::Pending);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let run = move || {
            runtime.block_on(async {
                tokio::select! {
                    () = outcome.closed() => {}
                    () = ask_until_answered(Archive::new(objects, None), &outcome) => {}
                }
            });
            runtime.shutdown_background();
        };
        std::thread::Builder::new().name("archive".to_owned()).spawn(run)?;
        Ok(Self(receiver))
    }

    /// Waits for the end of the first attempt, for at most `time_max`. Returns whether the archive has answered.
    pub async fn wait_for_first_attempt(&mut self, time_max: Duration) -> bool {
        let attempt = self.0.wait_for(|outcome| !matches!(outcome, Outcome::Pending));
        let result = tokio::time::timeout(time_max, attempt).await;
        matches!(result, Ok(Ok(outcome)) if matches!(*outcome, Outcome::Answered(_)))
    }

    pub fn is_answered(&self) -> bool {
        matches!(*self.0.borrow(), Outcome::Answered(_))
    }

    /// The newest timeline that has a higher revision than `revision`. `None` also while the archive has not answered.
    pub fn data_after(&self, revision: i64) -> Option<Archived> {
        let Outcome::Answered(ends) = &*self.0.borrow() else { return None };
        ends.iter().rfind(|end| end.revision > revision).copied()
    }
}

async fn ask_until_answered(archive: Archive, outcome: &watch::Sender<Outcome>) {
    loop {
        // Errors are not logged here, because the archiver logs them when it meets the same failure.
        if let Ok(timelines) = archive.timelines().await {
            outcome.send_replace(Outcome::Answered(timelines.iter().filter_map(end_of).collect()));
            return;
        }
        outcome.send_replace(Outcome::Failed);
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

fn end_of(timeline: &Timeline) -> Option<Archived> {
    let revision = timeline.copies.iter().chain(&timeline.last).map(|point| point.revision).max()?;
    Some(Archived { timeline: timeline.number, revision })
}
