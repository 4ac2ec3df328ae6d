//! An operator's year: a cluster is formed, grown, repaired, secured, restored, filled, upgraded, rescued, and moved to
//! etcd and back, with the commands that an operator types, while clients work. [`run`] needs nothing but programs with
//! etcd's flags and `etcdctl`'s commands, so the same year can be repeated on etcd.
//!
//! What the clients saw is checked after each chapter. Violations are in the reports; the caller decides whether they
//! are accepted. Times are only reported.

mod chapters;
mod table;

use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum_client::Client;

pub use chapters::{Changes, Chapter};
pub use table::{markdown, transcript};

use crate::operator::{Operator, Typed};
use crate::programs::Programs;
use crate::workload::checker::Writers;
use crate::workload::clients::{WatchEnd, Writer, watch};
use crate::workload::counts::Counts;
use crate::workload::recorder::Recorder;
use crate::workload::requests::Route;
use crate::workload::{Workload, prefix};

/// How often clients update their list of members.
const SYNC: Duration = Duration::from_secs(1);

/// How long a client may take at the end of a chapter until it writes and reads again: long enough for any busy
/// machine.
const PATIENCE: Duration = Duration::from_secs(300);

/// A year to run.
#[derive(Clone, Debug)]
pub struct Year {
    pub programs: Programs,
    pub changes: Changes,
    pub clients: usize,
    /// Pause between two writes of a client.
    pub pause: Duration,
    /// Time limit of a client's request, including repetitions.
    pub request_timeout: Duration,
    /// Flags for all members, besides those for addresses and certificates.
    pub flags: Vec<String>,
}

/// What happened in a chapter.
#[derive(Clone, Debug)]
pub struct Report {
    pub chapter: Chapter,
    /// The server's name and version at the end of the chapter.
    pub version: String,
    /// How long the operator worked.
    pub took: Duration,
    pub typed: Vec<Typed>,
    /// What the clients saw.
    pub counts: Counts,
    /// The first violation in the history, such as a lost write or a stale read; clients that cannot continue; members
    /// with different data.
    pub wrong: Vec<String>,
}

/// Runs all chapters; without an etcd to visit, all but the last.
///
/// `show` gets the report of each chapter as soon as it has ended.
///
/// # Panics
/// If a step of the operator fails.
pub async fn run(year: &Year, show: impl Fn(&Report)) -> Vec<Report> {
    let mut operator = Operator::new(year.programs.clone(), year.flags.clone());
    // The operator writes, too.
    let recorder = Recorder::new(prefix("work/"), Writers::AlsoOthers);
    let mut clients = Vec::new();
    let mut reports = Vec::new();
    for chapter in Chapter::ALL {
        if chapter == Chapter::VisitEtcd && year.changes.etcd.is_none() {
            continue;
        }
        let (report, at_end) = live_through(chapter, year, operator, &clients, &recorder).await;
        operator = at_end;
        while clients.len() < year.clients {
            clients.push(connect(&operator, year).await);
        }
        show(&report);
        reports.push(report);
    }
    reports
}

/// Lets the clients work while the operator performs a chapter. Then compares the data of all members.
async fn live_through(
    chapter: Chapter,
    year: &Year,
    mut operator: Operator,
    clients: &[Client],
    recorder: &Arc<Recorder>,
) -> (Report, Operator) {
    let mut workload = Workload::new(recorder);
    let first = recorder.now();
    let writer = Writer { pause: year.pause, reads_first: true, delete_every: usize::MAX, patience: PATIENCE };
    for (number, client) in (0..).zip(clients) {
        workload.add_client(|recorder, stop| writer.run(number, client.clone(), recorder, stop));
    }
    if let Some(client) = clients.first() {
        workload.add_watcher(|recorder, last| watch(client.clone(), WatchEnd::Expected, recorder, last));
    }
    let changes = year.changes.clone();
    let performed = tokio::task::spawn_blocking(move || {
        let began = Instant::now();
        operator.perform(chapter, &changes);
        (operator, began.elapsed())
    });
    let (mut operator, took) = performed.await.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()));
    workload.stop_clients().await;
    let counts = recorder.counts(first..recorder.now());
    if let Some(client) = clients.first() {
        workload.finish(&Route::Library(client.clone()), PATIENCE, PATIENCE).await;
    }
    let typed = std::mem::take(&mut operator.typed);
    let compared = tokio::task::spawn_blocking(move || {
        let difference = operator.compare();
        operator.typed.clear();
        (operator, difference)
    });
    let (operator, difference) = compared.await.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()));
    let wrong = recorder.check().into_iter().chain(difference).collect();
    let version = operator.programs.version().unwrap_or_else(|error| panic!("{error}"));
    (Report { chapter, version, took, typed, counts, wrong }, operator)
}

async fn connect(operator: &Operator, year: &Year) -> Client {
    let config = operator.client_config(operator.cluster.urls());
    let config = config.request_timeout(year.request_timeout).auto_sync(SYNC);
    Client::connect_with(config).await.expect("the cluster answers")
}
