//! Starts members, and takes the CPU time that operations cost a process.
//!
//! Servers defer work: they reply to a put, and commit it to their database later. So the figure of a write lasts until
//! the process is quiet again, and that of a read is a median, which leaves out a late commit of earlier writes.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::FutureExt;
use kvorum_api::GrpcMethod;
use kvorum_api::etcdserverpb::{StatusRequest, StatusResponse};
use kvorum_testkit::{Folder, usage};
use prost::Message;
use tokio::runtime::{Builder, Runtime};
use tokio::task::LocalSet;

use super::calls::{Calls, decode};
use super::data::{Data, STORED};
use super::table::{Cost, Feature, Sample, Side};
use crate::server::{Program, Server};
use crate::streams::{Channel, Duplex};
use crate::wire;

/// Without syncs, the disk decides neither the length of a run nor how many writes share a commit. The short election
/// timeout shortens each start. The commit interval is etcd's default: with its own, Kvorum would commit a row's writes
/// up to 5 s later, at the expense of another row.
const FLAGS: [&str; 3] = ["--unsafe-no-fsync", "--election-timeout=500", "--backend-batch-interval=100ms"];

/// An operation that takes longer has failed.
const TIME_MAX: Duration = Duration::from_secs(60);
/// Polling at this interval adds little to the figure of a server.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Longer than the 100 ms between the commits of a server.
const QUIET_TIME: Duration = Duration::from_millis(120);
/// An idle server uses about a quarter of this in [`QUIET_TIME`].
const QUIET_CPU_MAX: Duration = Duration::from_millis(3);

/// A round repeats a read until it has cost far more than a timer tick, or until its time is over.
const ROUND_CPU: Duration = Duration::from_millis(15);
const ROUND_TIME_MAX: Duration = Duration::from_millis(80);

/// One part, on one program, with one size of input.
pub struct Run {
    pub side: Side,
    pub program: Program,
    pub data: Data,
    pub samples: RefCell<Vec<Sample>>,
    tasks: LocalSet,
    runtime: Runtime,
    pub folder: Folder,
}

impl Run {
    pub fn new(side: Side, program: &Program, parent: &Path, data: Data) -> Result<Self, String> {
        // Tools run in the folder of the run, so relative paths would not work.
        let absolute = |path: &Path| -> Result<PathBuf, String> { std::path::absolute(path).map_err(text) };
        let program = Program { path: absolute(&program.path)?, ..program.clone() };
        let folder = Folder::below(&absolute(parent)?).map_err(text)?;
        let runtime = Builder::new_current_thread().enable_all().build().map_err(text)?;
        Ok(Self { side, program, data, samples: RefCell::default(), tasks: LocalSet::new(), runtime, folder })
    }

    /// Starts an empty member, with further flags.
    pub fn start(&self, flags: &[&str]) -> Result<(Server, Session<'_>), String> {
        let flags = FLAGS.iter().chain(flags).map(|flag| (*flag).to_owned()).collect();
        let mut server = Server::prepare_with(&self.program, &self.folder, |_| flags)?;
        server.resume()?;
        let session = self.connect("", server.pid(), server.address())?;
        Ok((server, session))
    }

    /// Starts a member with N keys below [`STORED`].
    pub fn start_filled(&self) -> Result<(Server, Session<'_>), String> {
        let (server, session) = self.start(&[])?;
        session.store(self.data.keys)?;
        Ok((server, session))
    }

    /// The names of the session's rows begin with `label`.
    pub fn connect(&self, label: &'static str, pid: u32, address: SocketAddr) -> Result<Session<'_>, String> {
        Ok(Session { run: self, label, pid, address, channel: self.wait(Channel::open(address))? })
    }

    /// Connections make progress only during this call.
    pub fn wait<Done>(&self, work: impl Future<Output = Result<Done, String>>) -> Result<Done, String> {
        let outcome = self.tasks.block_on(&self.runtime, async { tokio::time::timeout(TIME_MAX, work).await });
        outcome.map_err(|_| format!("no reply within {TIME_MAX:?}"))?
    }

    /// Waits until the process has done the work that it deferred, and returns its CPU time since its start.
    pub fn settle(&self, pid: u32) -> Result<Duration, String> {
        self.wait(async {
            loop {
                let before = usage::cpu_time(pid)?;
                tokio::time::sleep(QUIET_TIME).await;
                let after = usage::cpu_time(pid)?;
                if after - before < QUIET_CPU_MAX {
                    return Ok(after);
                }
            }
        })
    }

    pub fn record(&self, feature: Feature, cost: Cost) {
        self.samples.borrow_mut().push(Sample::new(feature, cost));
    }
}

/// A connection to the process whose CPU time is taken.
#[derive(Clone)]
pub struct Session<'a> {
    pub run: &'a Run,
    pub label: &'static str,
    pub pid: u32,
    pub address: SocketAddr,
    pub channel: Channel,
}

impl Session<'_> {
    pub fn send(&self, calls: &Calls) -> Result<(), String> {
        self.run.wait(calls.send(&self.channel))
    }

    /// Closes the connection. A member that is asked to stop would wait for it.
    pub fn close(&self) -> Result<(), String> {
        self.run.wait(self.channel.disconnect().map(Ok))
    }

    /// Opens a stream, and sends its only request.
    pub fn begin(&self, method: GrpcMethod, request: &impl Message) -> Result<Duplex, String> {
        let mut stream = self.run.wait(self.channel.duplex(method.path()))?;
        stream.send_last(wire::frame(request))?;
        Ok(stream)
    }

    /// Reads a stream to its end.
    pub fn replies(&self, mut stream: Duplex) -> Result<Vec<Bytes>, String> {
        std::iter::from_fn(|| self.run.wait(stream.next()).transpose()).collect()
    }

    /// Puts `count` keys below [`STORED`], and returns the revision once the member is quiet.
    pub fn store(&self, count: u64) -> Result<i64, String> {
        self.send(&Calls::fill(count, |number| self.run.data.put(STORED, number)))?;
        self.run.settle(self.pid)?;
        let reply = self.run.wait(self.channel.call(GrpcMethod::Status.path(), wire::frame(&StatusRequest {})))?;
        Ok(decode::<StatusResponse>(reply)?.header.unwrap_or_default().revision)
    }

    pub fn reads(&self, table: impl IntoIterator<Item = (Feature, Calls)>) {
        for (feature, calls) in table {
            self.repeated(feature, calls.count(), || self.send(&calls));
        }
    }

    pub fn writes(&self, table: impl IntoIterator<Item = (Feature, Calls)>) {
        for (feature, calls) in table {
            self.once(feature, calls.count(), || self.send(&calls));
        }
    }

    /// Measures an action of `count` operations that can be repeated and defers no work. Its first run warms up.
    pub fn repeated(&self, feature: Feature, count: u64, mut action: impl FnMut() -> Result<(), String>) {
        let cost = action().and_then(|()| {
            median(|| {
                let (began, before) = (Instant::now(), usage::cpu_time(self.pid)?);
                let mut runs = 0.0;
                loop {
                    action()?;
                    runs += 1.0;
                    let spent = usage::cpu_time(self.pid)? - before;
                    if spent >= ROUND_CPU || began.elapsed() >= ROUND_TIME_MAX {
                        return Ok(spent.as_secs_f64() / runs);
                    }
                }
            })
        });
        self.record(feature, count, cost);
    }

    /// Measures an action of `count` operations with the work that it defers, and with the idle cost of that time.
    pub fn once(&self, feature: Feature, count: u64, action: impl FnOnce() -> Result<(), String>) {
        let cost = self.run.settle(self.pid).and_then(|before| {
            action()?;
            Ok((self.run.settle(self.pid)? - before).as_secs_f64())
        });
        self.record(feature, count, cost);
    }

    fn record(&self, mut feature: Feature, count: u64, cost: Cost) {
        feature.name.insert_str(0, self.label);
        self.run.record(feature, cost.map(|seconds| seconds / count as f64));
    }
}

/// The median of three measurements. It fails if any of them fails.
pub fn median(mut measure: impl FnMut() -> Cost) -> Cost {
    let mut costs = [measure()?, measure()?, measure()?];
    costs.sort_by(f64::total_cmp);
    Ok(costs[1])
}

/// Repeats an attempt until it succeeds. After [`TIME_MAX`], it returns the last error.
pub fn poll<Done>(mut attempt: impl FnMut() -> Result<Done, String>) -> Result<Done, String> {
    let began = Instant::now();
    loop {
        match attempt() {
            Err(_) if began.elapsed() < TIME_MAX => std::thread::sleep(POLL_INTERVAL),
            outcome => return outcome,
        }
    }
}

pub fn text(error: impl ToString) -> String {
    error.to_string()
}
