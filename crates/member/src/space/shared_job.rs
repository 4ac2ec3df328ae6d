//! A long job of which only one runs at a time, on its own thread: concurrent callers wait for the same run.

use std::thread::JoinHandle;

use parking_lot::Mutex;
use tokio::sync::watch;

/// The result of the job; `None` while it runs.
type Outcome = Option<Result<(), String>>;

/// The running job, if there is one.
#[derive(Default)]
pub struct SharedJob(Mutex<Option<(watch::Receiver<Outcome>, JoinHandle<()>)>>);

impl SharedJob {
    /// Runs `work` on a thread with this name, or joins the running job, and waits for its result. The job continues if
    /// the caller stops waiting.
    pub async fn run(
        &self,
        name: &str,
        work: impl FnOnce() -> Result<(), String> + Send + 'static,
    ) -> Result<(), String> {
        let mut outcome = self.join_or_start(name, work)?;
        let ended = outcome.wait_for(Option::is_some).await.map_err(|_| format!("the thread {name} panicked"))?;
        ended.clone().expect("`wait_for` returns once the outcome is set")
    }

    fn join_or_start(
        &self,
        name: &str,
        work: impl FnOnce() -> Result<(), String> + Send + 'static,
    ) -> Result<watch::Receiver<Outcome>, String> {
        let mut running = self.0.lock();
        if let Some((outcome, _)) = &*running
            && outcome.borrow().is_none()
            && outcome.has_changed().is_ok()
        {
            return Ok(outcome.clone());
        }

        let (sender, outcome) = watch::channel(None);
        // `work` returns, and so drops everything that it owns, before the callers are notified.
        let thread =
            std::thread::Builder::new().name(name.to_owned()).spawn(move || drop(sender.send_replace(Some(work()))));
        let thread = thread.map_err(|error| format!("starting the thread {name}: {error}"))?;
        *running = Some((outcome.clone(), thread));
        Ok(outcome)
    }

    /// Waits for the end of the running job, during shutdown.
    pub fn join(&self) {
        let running = self.0.lock().take();
        if let Some((_, thread)) = running {
            drop(thread.join());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn those_who_ask_meanwhile_wait_for_the_same_job() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        let job = SharedJob::default();
        let (release, released) = mpsc::channel::<()>();
        let first = job.run("a-job", move || released.recv().map_err(|error| error.to_string()));
        let second = job.run("a-job", || Err("a second job began".to_owned()));
        let release = async {
            release.send(()).expect("the job waits");
        };
        let (first, second, ()) = runtime.block_on(async { tokio::join!(first, second, release) });
        assert_eq!((first, second), (Ok(()), Ok(())));
        let third = runtime.block_on(job.run("a-job", || Err("the next one".to_owned())));
        assert_eq!(third, Err("the next one".to_owned()));
        job.join();
    }
}
