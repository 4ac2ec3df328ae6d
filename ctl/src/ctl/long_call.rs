//! Calls whose time grows with the store, such as a defragmentation. No fixed timeout suits them, so they are given up
//! when the member reports no progress. etcd and earlier releases of Kvorum report none: they get a time that grows
//! with the size of their database. `--command-timeout` replaces both rules.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use kvorum_api::kvorumpb::{MemberReport, TaskKind};
use kvorum_base::units;
use kvorum_client::transport::{Failure, Sent};
use kvorum_client::{Client, Code, Error, ErrorKind};

use super::global::Settings;

/// How long a call may go without progress, and a member without any answer.
const IDLE_TIME_MAX: Duration = Duration::from_secs(30);

/// How often members are asked for their progress, and how long an answer may take.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
const POLL_TIME_MAX: Duration = Duration::from_secs(5);

/// The slowest speed that is expected of a member which reports no progress.
const BYTES_PER_SECOND_MIN: u64 = 1024 * 1024;

/// What a call makes a member do.
#[derive(Clone, Copy, Debug)]
pub enum Work {
    Defragmentation,
    Hash,
    Compaction,
    Snapshot,
}

impl Work {
    /// Whether a task does this work. A call may have to wait for the same work of another caller.
    fn includes(self, task: TaskKind) -> bool {
        match self {
            Self::Defragmentation => task == TaskKind::Defragmenting,
            Self::Hash => task == TaskKind::HashingForClient,
            Self::Compaction => matches!(task, TaskKind::Hashing | TaskKind::Compacting),
            Self::Snapshot => task == TaskKind::SendingSnapshot,
        }
    }
}

/// Makes a long call to one member. It also fails when the member has been unreachable for the time of a short command.
pub async fn long_call<T>(
    settings: &Settings,
    client: &Client,
    work: Work,
    call: impl AsyncFnOnce(Client) -> Result<T, Error>,
) -> Result<T, Error> {
    long_call_until(settings, client, work, unreachable_for(client, settings.command_timeout), call).await
}

/// Like [`long_call`], but `failure` says when to give up although the call has not stalled.
pub async fn long_call_until<T>(
    settings: &Settings,
    client: &Client,
    work: Work,
    failure: impl Future<Output = Error>,
    call: impl AsyncFnOnce(Client) -> Result<T, Error>,
) -> Result<T, Error> {
    let guarded = async {
        let mut watchdog = Watchdog::new(settings, client, work);
        // etcd does not tell the size while it defragments.
        watchdog.ask_for_size().await;
        watchdog.guard(call(client.with_timeout(settings.long_command_timeout()))).await
    };
    tokio::select! {
        answer = guarded => answer,
        error = failure, if !settings.has_command_timeout() => Err(error),
    }
}

async fn unreachable_for(client: &Client, time: Duration) -> Error {
    const CHECK_INTERVAL: Duration = Duration::from_millis(250);
    let mut connected = Instant::now();
    loop {
        match client.connection().ready().await {
            Ok(()) => connected = Instant::now(),
            Err(error) if connected.elapsed() >= time => return error,
            Err(_) => {}
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Ends waits for work that has stalled.
pub struct Watchdog {
    client: Client,
    work: Work,
    is_enabled: bool,
    database_bytes: Option<u64>,
}

impl Watchdog {
    pub fn new(settings: &Settings, client: &Client, work: Work) -> Self {
        let is_enabled = !settings.has_command_timeout();
        Self { client: client.with_timeout(POLL_TIME_MAX), work, is_enabled, database_bytes: None }
    }

    /// Waits for the answer to a call, or for the next piece of a stream.
    pub async fn guard<T>(&mut self, answer: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let is_enabled = self.is_enabled;
        tokio::select! {
            biased;
            answer = answer => answer,
            stall = self.wait_for_stall(), if is_enabled => {
                Err(Failure::new(Code::DeadlineExceeded, stall.to_string(), Sent::Maybe).into())
            }
        }
    }

    async fn ask_for_size(&mut self) {
        if self.is_enabled && self.database_bytes.is_none() {
            let status = self.client.maintenance().status().await;
            self.database_bytes = status.ok().map(|status| status.db_size.unsigned_abs());
        }
    }

    async fn wait_for_stall(&mut self) -> Stall {
        let mut signs = Signs::new(Instant::now());
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            // Any of the endpoints may be the one that serves the call.
            let diagnostics = self.client.diagnostics();
            let ask = async |endpoint: String| {
                Answer::of(self.work, diagnostics.at(&endpoint).report().await.map(|mut answer| answer.reports.pop()))
            };
            let answers = join_all(self.client.connection().endpoints().into_iter().map(ask)).await;
            if answers.contains(&Answer::CannotTell) {
                self.ask_for_size().await;
            }

            // A member that cannot even tell its size is blocked already, as etcd is by a hung disk.
            let database_bytes = self.database_bytes.unwrap_or(0);
            if let Some(stall) = signs.judge(Instant::now(), &answers, database_bytes) {
                return stall;
            }
        }
    }
}

/// What a member says about the work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Answer {
    /// The work last advanced this long ago.
    Advanced(Duration),
    /// The work has not begun, or waits for a commit of the database.
    NotWorking,
    /// The member is alive, but reports no progress.
    CannotTell,
    Silent,
}

impl Answer {
    fn of(work: Work, report: Result<Option<MemberReport>, Error>) -> Self {
        match report {
            Ok(Some(report)) if report.reports_maintenance => {
                let tasks = report.tasks.iter().filter(|task| work.includes(task.kind()));
                let idle = tasks.map(|task| Duration::from_millis(task.idle_milliseconds)).min();
                idle.map_or(Self::NotWorking, Self::Advanced)
            }
            Err(error) if matches!(error.kind(), ErrorKind::DeadlineExceeded | ErrorKind::Unavailable) => Self::Silent,
            Ok(_) | Err(_) => Self::CannotTell,
        }
    }
}

/// Why a call is given up.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Stall {
    #[error(
        "the member has made no progress for {}; its disk may hang. It may still finish the work. See `kvorumctl why`, \
         or give --command-timeout to wait longer",
        units::time(IDLE_TIME_MAX)
    )]
    NoProgress,
    #[error(
        "the member has not answered for {}; its process may be frozen, or its machine gone. It may still finish the \
         work",
        units::time(IDLE_TIME_MAX)
    )]
    Silent,
    #[error(
        "the member reports no progress, and has not finished in the {} that the size of its database allows; its disk \
         may hang. It may still finish the work. Give --command-timeout to wait longer",
        units::time(*.0)
    )]
    Overdue(Duration),
}

/// When the members last gave each sign of life.
struct Signs {
    answered: Instant,
    advanced: Instant,
    /// Whether a member that reports no progress may be doing the work.
    is_blind: bool,
}

impl Signs {
    fn new(now: Instant) -> Self {
        Self { answered: now, advanced: now, is_blind: false }
    }

    fn judge(&mut self, now: Instant, answers: &[Answer], database_bytes: u64) -> Option<Stall> {
        for answer in answers.iter().filter(|answer| **answer != Answer::Silent) {
            self.answered = now;
            self.is_blind |= *answer == Answer::CannotTell;
            if let Answer::Advanced(idle) = answer {
                self.advanced = self.advanced.max(now.checked_sub(*idle).unwrap_or(self.advanced));
            }
        }

        if now - self.answered >= IDLE_TIME_MAX {
            Some(Stall::Silent)
        } else if self.is_blind {
            let allowed = IDLE_TIME_MAX + Duration::from_secs(database_bytes / BYTES_PER_SECOND_MIN);
            (now - self.advanced >= allowed).then_some(Stall::Overdue(allowed))
        } else {
            // A member that is silent just now may have advanced since its last answer.
            (self.answered - self.advanced >= IDLE_TIME_MAX).then_some(Stall::NoProgress)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The second at which a call is given up within a day, if the members give these answers in each second.
    fn given_up(database_megabytes: u64, answers: impl Fn(u64) -> Vec<Answer>) -> Option<(u64, Stall)> {
        let began = Instant::now();
        let mut signs = Signs::new(began);
        (1..86_400).find_map(|second| {
            let stall = signs.judge(began + Duration::from_secs(second), &answers(second), database_megabytes << 20);
            stall.map(|stall| (second, stall))
        })
    }

    fn advancing_until(end: u64, second: u64) -> Answer {
        Answer::Advanced(Duration::from_secs(second.saturating_sub(end)))
    }

    #[test]
    fn work_may_take_any_time_while_it_advances() {
        assert_eq!(
            given_up(1, |second| vec![Answer::Silent, Answer::NotWorking, advancing_until(u64::MAX, second)]),
            None
        );
        assert_eq!(given_up(1, |second| vec![advancing_until(1000, second)]), Some((1030, Stall::NoProgress)));
        assert_eq!(given_up(8000, |_| vec![Answer::NotWorking]), Some((30, Stall::NoProgress)));
    }

    #[test]
    fn a_member_that_reports_no_progress_gets_time_for_its_size() {
        assert_eq!(given_up(600, |_| vec![Answer::CannotTell]), Some((630, Stall::Overdue(Duration::from_secs(630)))));
    }

    #[test]
    fn silence_ends_the_wait_whatever_the_size() {
        for before in [Answer::CannotTell, Answer::Advanced(Duration::ZERO)] {
            let answers = |second| vec![if second <= 100 { before } else { Answer::Silent }];
            assert_eq!(given_up(8000, answers), Some((130, Stall::Silent)));
        }
    }
}
