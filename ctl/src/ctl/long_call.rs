//! Calls whose time grows with the store, such as a defragmentation. No fixed timeout suits them, and a member that
//! has stalled may still finish. So they have no time limit unless `--command-timeout` gives one, and warn while the
//! member reports no progress.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use kvorum_api::kvorumpb::{MemberReport, TaskKind};
use kvorum_base::golang::printable;
use kvorum_base::units;
use kvorum_client::{Client, Error, ErrorKind, without_passwords};

use super::global::{Settings, UNLIMITED};

/// How long a call may go without progress before a warning, and the time between two warnings.
const IDLE_TIME_MAX: Duration = Duration::from_secs(30);

/// How often members are asked for their progress, and how long an answer may take.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
const POLL_TIME_MAX: Duration = Duration::from_secs(5);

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

/// Like [`long_call`], but `failure` says when to give up.
pub async fn long_call_until<T>(
    settings: &Settings,
    client: &Client,
    work: Work,
    failure: impl Future<Output = Error>,
    call: impl AsyncFnOnce(Client) -> Result<T, Error>,
) -> Result<T, Error> {
    let watchdog = Watchdog::new(settings, client, work);
    tokio::select! {
        answer = watchdog.guard(call(client.with_timeout(settings.long_command_timeout()))) => answer,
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

/// Warns of work that has stalled.
pub struct Watchdog {
    client: Client,
    work: Work,
    is_enabled: bool,
}

impl Watchdog {
    pub fn new(settings: &Settings, client: &Client, work: Work) -> Self {
        // The polls have a timeout of their own. After one of the client's, it would ping the member, and close the
        // connection of the long call although `--keepalive-time` has turned pings off.
        Self { client: client.with_timeout(UNLIMITED), work, is_enabled: !settings.has_command_timeout() }
    }

    /// Waits for the answer to a call, or for the next piece of a stream.
    pub async fn guard<T>(&self, answer: impl Future<Output = T>) -> T {
        tokio::select! {
            biased;
            answer = answer => answer,
            never = self.warn_of_stalls(), if self.is_enabled => match never {},
        }
    }

    async fn warn_of_stalls(&self) -> Infallible {
        let mut signs = Signs::new(Instant::now());
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            // Any of the endpoints may be the one that serves the call.
            let endpoints = self.client.connection().endpoints();
            let diagnostics = self.client.diagnostics();
            let ask =
                async |endpoint: &String| match tokio::time::timeout(POLL_TIME_MAX, diagnostics.at(endpoint).report())
                    .await
                {
                    Ok(answer) => Answer::of(self.work, answer.map(|mut answer| answer.reports.pop())),
                    Err(_) => Answer::Silent,
                };
            let answers = join_all(endpoints.iter().map(ask)).await;

            if let Some(stall) = signs.judge(Instant::now(), &answers) {
                let member = without_passwords(&endpoints).join(",");
                eprintln!("Warning: {} {stall}. Still waiting; --command-timeout sets a limit", printable(&member));
                signs = Signs::new(Instant::now());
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
            Ok(Some(report)) => {
                let tasks = report.tasks.iter().filter(|task| work.includes(task.kind()));
                let idle = tasks.map(|task| Duration::from_millis(task.idle_milliseconds)).min();
                idle.map_or(Self::NotWorking, Self::Advanced)
            }
            Err(error) if matches!(error.kind(), ErrorKind::DeadlineExceeded | ErrorKind::Unavailable) => Self::Silent,
            Ok(_) | Err(_) => Self::CannotTell,
        }
    }
}

/// Why a call may never end.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Stall {
    #[error("has made no progress for {}; its disk may hang, see `kvorumctl why`", units::time(IDLE_TIME_MAX))]
    NoProgress,
    #[error("has not answered for {}; its process may be frozen, or its machine gone", units::time(IDLE_TIME_MAX))]
    Silent,
    #[error("has not finished, and reports no progress; its database may be large, or its disk may hang")]
    Unreported,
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

    fn judge(&mut self, now: Instant, answers: &[Answer]) -> Option<Stall> {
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
            (now - self.advanced >= IDLE_TIME_MAX).then_some(Stall::Unreported)
        } else {
            // A member that is silent just now may have advanced since its last answer.
            (self.answered - self.advanced >= IDLE_TIME_MAX).then_some(Stall::NoProgress)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The second of the first warning within a day, if the members give these answers in each second.
    fn first_warning(answers: impl Fn(u64) -> Vec<Answer>) -> Option<(u64, Stall)> {
        let began = Instant::now();
        let mut signs = Signs::new(began);
        (1..86_400).find_map(|second| {
            signs.judge(began + Duration::from_secs(second), &answers(second)).map(|stall| (second, stall))
        })
    }

    fn advancing_until(end: u64, second: u64) -> Answer {
        Answer::Advanced(Duration::from_secs(second.saturating_sub(end)))
    }

    #[test]
    fn work_causes_no_warning_while_it_advances() {
        assert_eq!(
            first_warning(|second| vec![Answer::Silent, Answer::NotWorking, advancing_until(u64::MAX, second)]),
            None
        );
        assert_eq!(first_warning(|second| vec![advancing_until(1000, second)]), Some((1030, Stall::NoProgress)));
        assert_eq!(first_warning(|_| vec![Answer::NotWorking]), Some((30, Stall::NoProgress)));
    }

    #[test]
    fn a_member_that_reports_no_progress_is_not_called_stalled() {
        assert_eq!(first_warning(|_| vec![Answer::CannotTell]), Some((30, Stall::Unreported)));
    }

    #[test]
    fn silence_is_named() {
        let answers = |second| vec![if second <= 100 { Answer::Advanced(Duration::ZERO) } else { Answer::Silent }];
        assert_eq!(first_warning(answers), Some((130, Stall::Silent)));
    }
}
