//! What a client does in one combination, and how its cost is taken.

use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use kvorum_base::random::Random;

use super::client::{Caller, Client, SHORT_TIME};
use super::meter::{Cost, Meter, Work};
use super::reading::Read;
use super::watching::Watch;
use super::writing::Write;
use super::{ACTION_TIME_MAX, one_of};
use crate::streams::Channel;

/// A read is repeated for this long, so that its cost stands out from that of the connection.
const REPEAT_TIME: Duration = Duration::from_millis(15);

/// How many reads a slow client has under way.
const SLOW_READS: usize = 4;

#[derive(Clone, Copy, Debug)]
pub enum Action {
    Read(Read, Client),
    Watch(Watch, Client),
    /// Only an ordinary client writes, so that all servers have the same data afterwards.
    Write(Write),
}

impl Action {
    pub fn draw(random: &mut Random) -> Self {
        use Client::{Hasty, Ordinary, Slow, Vanishing};
        match random.below(10) {
            0..5 => {
                Self::Read(Read::draw(random), one_of(random, &[Ordinary, Ordinary, Ordinary, Slow, Vanishing, Hasty]))
            }
            5..7 => Self::Watch(Watch::draw(random), one_of(random, &[Ordinary, Ordinary, Slow, Vanishing])),
            _ => Self::Write(Write::draw(random)),
        }
    }

    /// Runs the action, and returns what it has cost the process `pid`. An action that changes nothing runs twice, and
    /// counts with the lower CPU time: a commit of earlier writes may fall into one run.
    pub async fn measure(self, caller: &Caller, pid: u32) -> Result<Cost, String> {
        let first = self.measure_once(caller, pid).await?;
        if !matches!(self, Self::Read(..) | Self::Watch(_, Client::Vanishing)) {
            return Ok(first);
        }
        let second = self.measure_once(caller, pid).await?;
        let is_cheaper = second.cpu_per_call() < first.cpu_per_call();
        Ok(if is_cheaper { Cost { cpu: second.cpu, work: second.work, ..first } } else { first })
    }

    async fn measure_once(self, caller: &Caller, pid: u32) -> Result<Cost, String> {
        let client = match self {
            Self::Read(_, client) | Self::Watch(_, client) => client,
            Self::Write(_) => Client::Ordinary,
        };
        let channel = caller.connect(client).await?;
        let mut meter = Meter::start(pid)?;
        if matches!(client, Client::Ordinary | Client::Slow) {
            let work = tokio::time::timeout(ACTION_TIME_MAX, self.run(caller, &channel, client)).await;
            return meter.finish(work.unwrap_or_else(|_| Err("not finished in time".to_owned()))).await;
        }

        // While the client waited, the work was justified. What counts is the CPU time after it has given up.
        let mut call = Box::pin(self.run(caller, &channel, client));
        drop(tokio::time::timeout(2 * SHORT_TIME, &mut call).await);
        if client == Client::Vanishing {
            channel.disconnect().await;
        }
        meter.forget_cpu_time()?;
        meter.finish(Ok(Work::of_lost_call())).await
    }

    async fn run(self, caller: &Caller, channel: &Channel, client: Client) -> Result<Work, String> {
        match self {
            Self::Write(write) => write.run(caller, channel).await,
            Self::Watch(watch, _) => watch.run(caller, channel, client).await,
            Self::Read(read, Client::Ordinary) => {
                let began = Instant::now();
                let mut work = Work::default();
                while work.calls == 0 || began.elapsed() < REPEAT_TIME {
                    work += read.run(caller, channel, client).await?;
                }
                Ok(work)
            }
            Self::Read(read, Client::Slow) => {
                let reads = (0..SLOW_READS).map(|_| read.run(caller, channel, client));
                Ok(try_join_all(reads).await?.into_iter().sum())
            }
            Self::Read(read, _) => read.run(caller, channel, client).await,
        }
    }
}
