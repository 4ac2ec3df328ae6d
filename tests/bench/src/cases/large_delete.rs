//! How long puts of another key wait while one request deletes twice `--keys` keys (2,000,000). One put follows the
//! other; the figure is the longest time between two that were acknowledged. Puts and the delete may exceed the
//! server's timeout, so errors are counted and do not end the run.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use kvorum_api::etcdserverpb::DeleteRangeRequest;

use super::{Case, beside};
use crate::control::Control;
use crate::figures::{Figure, Row};
use crate::requests::{self, DELETE_RANGE, PUT, VALUE_BYTES};
use crate::streams::Channel;
use crate::trial::{self, PREPARATION_TIME_MAX, Trial};
use crate::{load, wire};

const NAME: &str = "delete/";
const DELETED_VALUE_BYTES: usize = 32;
const PUT_PAUSE: Duration = Duration::from_millis(5);
const COUNT_PAUSE: Duration = Duration::from_millis(100);

pub const CASE: Case =
    Case { name: "large-delete", about: "a put while one request deletes 2,000,000 other keys", floor: false, run };

fn run(trial: &Trial) -> Result<Vec<Row>, String> {
    let keys = 2 * trial.keys;
    let server = trial.start()?;
    trial.fill(&server, requests::fill_in_transactions(NAME, keys, DELETED_VALUE_BYTES))?;
    beside::settle();
    let control = Arc::new(Control::default());
    let is_over = Arc::new(AtomicBool::new(false));
    let address = server.address();
    let seen = Arc::clone(&is_over);
    let (sender, waits) = mpsc::channel();
    let puts = load::spawn_thread(&control, move |_, _| async move {
        sender.send(put_until(Channel::open(address).await?, &seen).await).map_err(|error| error.to_string())
    });

    let began = Instant::now();
    let request = DeleteRangeRequest { key: NAME.into(), range_end: format!("{NAME}~").into(), ..Default::default() };
    let mut deleted = trial.call(&server, DELETE_RANGE, wire::frame(&request)).map(drop);
    while deleted.as_ref().is_err_and(|error| error.contains("timed out")) && began.elapsed() < PREPARATION_TIME_MAX {
        std::thread::sleep(COUNT_PAUSE);
        if let Ok((0, _)) = trial.count(&server, NAME) {
            deleted = Ok(());
        }
    }
    let took = began.elapsed();
    // What a server does after its reply, such as a commit, may delay puts too.
    std::thread::sleep(trial.time);
    is_over.store(true, Ordering::Relaxed);
    trial::finish(puts, &control)?;
    deleted?;
    let (longest, errors) = waits.try_recv().map_err(|error| error.to_string())?;
    let row = Row::new(format!("a put while one request deletes {keys} other keys"))
        .with(Figure::LongestWait, longest.as_secs_f64())
        .with(Figure::Errors, errors.into())
        .with(Figure::UntilFinished, took.as_secs_f64());
    Ok(vec![row])
}

/// Returns the longest wait and the number of errors, with the first success after the end.
async fn put_until(channel: Channel, is_over: &AtomicBool) -> (Duration, u32) {
    let body = requests::put_body(requests::key(beside::PUT_NAME, 0), requests::value(VALUE_BYTES, 0));
    let mut longest = Duration::ZERO;
    let mut errors = 0;
    let mut acknowledged = Instant::now();
    loop {
        if channel.call(PUT, body.clone()).await.is_ok() {
            longest = longest.max(acknowledged.elapsed());
            acknowledged = Instant::now();
            if is_over.load(Ordering::Relaxed) {
                return (longest, errors);
            }
        } else {
            errors += 1;
        }
        tokio::time::sleep(PUT_PAUSE).await;
    }
}
