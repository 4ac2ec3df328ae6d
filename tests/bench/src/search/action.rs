//! What a client does in one combination, and how its cost is taken.

use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use kvorum_base::random::Random;

use super::meter::{Cost, Meter, Work};
use super::reading::Read;
use super::shape::Data;
use super::watching::Watch;
use super::writing::Write;
use super::{ACTION_TIME_MAX, one_of};
use crate::streams::Channel;

/// A read is repeated for this long, so that its cost stands out from that of the connection.
const REPEAT_TIME: Duration = Duration::from_millis(15);

/// How many reads a slow client has under way.
const SLOW_READS: usize = 4;
/// How long a slow client reads nothing.
const SLOW_PAUSE: Duration = Duration::from_millis(100);
/// The deadline of a hasty client. A vanishing one stays twice as long.
const SHORT_TIME: Duration = Duration::from_millis(1);

#[derive(Clone, Copy, Debug)]
pub enum Action {
    Read(Read, Client),
    Watch(Watch, Client),
    /// Only an ordinary client writes, so that all servers have the same data afterwards.
    Write(Write),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Client {
    Ordinary,
    /// Has small receive windows, and pauses before it reads.
    Slow,
    /// Closes its connection before the reply.
    Vanishing,
    /// Sets a deadline that passes before the reply, and stays connected.
    Hasty,
}

/// What an action needs to know about the server and its data.
#[derive(Clone)]
pub struct Caller {
    pub address: SocketAddr,
    pub token: Option<Arc<str>>,
    pub data: Data,
    /// The store's revision after it was filled.
    pub filled_at: i64,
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

impl Client {
    /// Waits between a request and the reading of its reply.
    pub async fn pause(self) {
        match self {
            Self::Ordinary => {}
            Self::Slow => tokio::time::sleep(SLOW_PAUSE).await,
            Self::Vanishing | Self::Hasty => std::future::pending().await,
        }
    }
}

impl Caller {
    pub async fn connect(&self, client: Client) -> Result<Channel, String> {
        let mut channel = match client {
            Client::Slow => Channel::open_narrow(self.address).await?,
            _ => Channel::open(self.address).await?,
        };
        channel.token = self.token.as_deref().map(Rc::from);
        channel.timeout = (client == Client::Hasty).then_some(SHORT_TIME);
        Ok(channel)
    }
}
