//! One run of one case on one server: starts the server, runs loads for a fixed time, and reads what they cost. Clocks
//! and counters are read only around the recorded time.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kvorum_api::etcdserverpb::RangeResponse;
use kvorum_testkit::usage;
use prost::Message;
use tokio_rustls::TlsConnector;

use crate::control::Control;
use crate::device::Device;
use crate::figures::{Figure, Row};
use crate::load::{self, Load, Tally};
use crate::requests::{self, RANGE};
use crate::server::{Processes, Program, Server};
use crate::start_line::StartLine;
use crate::streams::Channel;

/// More than etcd needs to store several million keys.
pub const PREPARATION_TIME_MAX: Duration = Duration::from_secs(900);

/// Settings of a run, the same for all servers.
#[derive(Clone, Debug)]
pub struct Trial {
    pub program: Program,
    /// Servers keep their data in folders below this one.
    pub folder: PathBuf,
    /// The recorded time.
    pub time: Duration,
    /// The number of keys in the large cases.
    pub keys: u64,
    /// If other servers are measured at the same time.
    pub start_line: Option<Arc<StartLine>>,
}

/// The results of the recorded time.
pub struct Measured {
    /// One for each load, in the order they were given.
    pub tallies: Vec<Tally>,
    elapsed: Duration,
    server_cpu: Duration,
    client_cpu: Duration,
    /// The CPU time of everything else on the machine.
    foreign_cpu: Duration,
    /// The sum over all server processes.
    peak_memory_bytes: u64,
}

pub type Running = JoinHandle<Result<Tally, String>>;

impl Trial {
    /// The same trial with the servers' data on a new device.
    pub fn on_own_device(&self) -> Result<(Device, Trial), String> {
        let device = Device::below(&self.folder)?;
        let trial = Trial { folder: device.path().to_owned(), ..self.clone() };
        Ok((device, trial))
    }

    /// Starts a new server without data.
    pub fn start(&self) -> Result<Server, String> {
        Server::start(&self.program, &self.folder)
    }

    /// The same with TLS for clients; also returns a connector for it.
    pub fn start_with_tls(&self) -> Result<(Server, TlsConnector), String> {
        Server::start_with_tls(&self.program, &self.folder)
    }

    /// Starts a new server that issues JSON Web Tokens.
    pub fn start_with_signed_tokens(&self) -> Result<Server, String> {
        Server::start_with_signed_tokens(&self.program, &self.folder)
    }

    /// Runs `loads` together, first unrecorded to warm up, then for the time of the trial.
    pub fn measure(&self, server: &Server, loads: Vec<Load>) -> Result<Measured, String> {
        let control = Arc::new(Control::default());
        let running = loads.into_iter().map(|load| load.spawn(server.address(), &control)).collect();
        self.record(server, &control, running)
    }

    /// Records the loads in `running` for the time of the trial, and stops them.
    pub fn record(
        &self,
        server: &dyn Processes,
        control: &Arc<Control>,
        running: Vec<Running>,
    ) -> Result<Measured, String> {
        self.record_while(server, control, running, || control.wait(self.time)).map(|(measured, ())| measured)
    }

    /// Records the loads in `running` while `work` runs, and stops them.
    pub fn record_while<Done>(
        &self,
        server: &dyn Processes,
        control: &Arc<Control>,
        running: Vec<Running>,
        work: impl FnOnce() -> Result<Done, String>,
    ) -> Result<(Measured, Done), String> {
        self.program.extras.use_console(server.first_address(), control);
        let window = self.record_window(server, control, work);
        control.wait_for_last_replies();
        control.stop();
        let mut tallies = Vec::new();
        for thread in running {
            let tally = thread.join().map_err(|_| "a load thread panicked".to_owned())?;
            // When a load failed, `window` holds the first error.
            tallies.extend(tally.ok());
        }
        let (elapsed, used, done) = window?;
        let memories = server.pids().into_iter().map(usage::memory).collect::<Result<Vec<_>, String>>()?;
        let peak_memory_bytes = memories.iter().map(|memory| memory.peak_bytes).sum();
        let foreign_cpu = used.machine.saturating_sub(used.server + used.client);
        let measured = Measured {
            tallies,
            elapsed,
            server_cpu: used.server,
            client_cpu: used.client,
            foreign_cpu,
            peak_memory_bytes,
        };
        Ok((measured, done))
    }

    fn record_window<Done>(
        &self,
        server: &dyn Processes,
        control: &Control,
        work: impl FnOnce() -> Result<Done, String>,
    ) -> Result<(Duration, Used, Done), String> {
        self.wait_for_others();
        control.wait(self.warm_up())?;
        let before = Used::now(server)?;
        let started = Instant::now();
        control.record(true);
        let done = work();
        control.record(false);
        // If a load failed, its error is the more useful one.
        control.wait(Duration::ZERO)?;
        let done = done?;
        let elapsed = started.elapsed();
        let after = Used::now(server)?;
        let used = Used {
            server: after.server.saturating_sub(before.server),
            client: after.client.saturating_sub(before.client),
            machine: after.machine.saturating_sub(before.machine),
        };
        Ok((elapsed, used, done))
    }

    /// Waits for the servers that are measured at the same time, if there are any.
    pub fn wait_for_others(&self) {
        self.start_line.iter().for_each(|line| line.wait());
    }

    fn warm_up(&self) -> Duration {
        (self.time / 4).min(Duration::from_secs(1))
    }

    /// Runs `load` until its sources are exhausted, to prepare data.
    pub fn fill(&self, server: &Server, load: Load) -> Result<(), String> {
        let control = Arc::new(Control::default());
        finish(load.spawn(server.address(), &control), &control)
    }

    /// The number of keys that begin with `name`, and the store's revision, from a linearizable read.
    pub fn count(&self, server: &Server, name: &str) -> Result<(u64, i64), String> {
        let reply = self.call(server, RANGE, requests::count_body(name))?;
        let reply = RangeResponse::decode(reply).map_err(|error| format!("RangeResponse: {error}"))?;
        Ok((reply.count.cast_unsigned(), reply.header.ok_or("a reply without header")?.revision))
    }

    /// Sends one request on a new connection and returns its reply.
    pub fn call(&self, server: &Server, path: &'static str, body: Bytes) -> Result<Bytes, String> {
        call(server.address(), path, body, None)
    }
}

/// Sends one request on a new connection, with the token if there is one, and returns its reply.
pub fn call(address: SocketAddr, path: &'static str, body: Bytes, token: Option<&str>) -> Result<Bytes, String> {
    call_over(address, None, path, body, token)
}

/// As [`call`], with TLS if there is a connector.
pub fn call_over(
    address: SocketAddr,
    tls: Option<&TlsConnector>,
    path: &'static str,
    body: Bytes,
    token: Option<&str>,
) -> Result<Bytes, String> {
    let tls = tls.cloned();
    let token = token.map(str::to_owned);
    run_task(move || async move {
        let mut channel = Channel::open_over(address, tls.as_ref()).await?;
        channel.token = token.as_deref().map(Rc::from);
        channel.call(path, body).await
    })
}

/// Runs `task` on a load's thread, and waits for its result.
pub fn run_task<Done: Send + 'static, Task: Future<Output = Result<Done, String>>>(
    task: impl FnOnce() -> Task + Send + 'static,
) -> Result<Done, String> {
    let control = Arc::new(Control::default());
    let (sender, receiver) = mpsc::channel();
    let running = load::spawn_thread(&control, move |_, _| async move {
        sender.send(task().await?).map_err(|error| error.to_string())
    });
    finish(running, &control)?;
    receiver.try_recv().map_err(|error| error.to_string())
}

/// Waits for a load that ends by itself, with a time limit in case a server does not answer.
pub fn finish(running: Running, control: &Control) -> Result<(), String> {
    let deadline = Instant::now() + PREPARATION_TIME_MAX;
    while !running.is_finished() && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(1));
    }
    let late = !running.is_finished();
    control.stop();
    running.join().map_err(|_| "a load thread panicked".to_owned())??;
    if late { Err(format!("preparation took more than {} s", PREPARATION_TIME_MAX.as_secs())) } else { Ok(()) }
}

/// CPU times; that of the servers is their sum.
struct Used {
    server: Duration,
    client: Duration,
    machine: Duration,
}

impl Used {
    fn now(server: &dyn Processes) -> Result<Used, String> {
        let cpu = server.pids().into_iter().map(usage::cpu_time).sum::<Result<Duration, String>>()?;
        let client = usage::own_cpu_time()?;
        let machine = usage::machine_cpu_time()?;
        Ok(Used { server: cpu, client, machine })
    }
}

impl Measured {
    /// Adds the results of another period with the same loads on the same server.
    pub fn add(&mut self, other: Measured) {
        for (tally, further) in self.tallies.iter_mut().zip(other.tallies) {
            tally.latency.add(&further.latency);
            tally.count += further.count;
        }
        self.elapsed += other.elapsed;
        self.server_cpu += other.server_cpu;
        self.client_cpu += other.client_cpu;
        self.foreign_cpu += other.foreign_cpu;
        self.peak_memory_bytes = self.peak_memory_bytes.max(other.peak_memory_bytes);
    }

    /// All figures of the load with number `load`; CPU is per request of that load.
    pub fn row(&self, label: impl Into<String>, load: usize) -> Row {
        let tally = &self.tallies[load];
        let mut figures = BTreeMap::new();
        figures.insert(Figure::PerSecond, tally.count as f64 / self.elapsed.as_secs_f64());
        for (figure, share) in [(Figure::P50, 0.5), (Figure::P99, 0.99), (Figure::P999, 0.999)] {
            if let Some(latency) = tally.latency.percentile(share) {
                figures.insert(figure, latency.as_secs_f64());
            }
        }
        let hundred_thousands = tally.count as f64 / 1e5;
        if tally.count > 0 {
            figures.insert(Figure::ServerCpu, self.server_cpu.as_secs_f64() / hundred_thousands);
            figures.insert(Figure::ClientCpu, self.client_cpu.as_secs_f64() / hundred_thousands);
        }
        figures.insert(Figure::ForeignCpu, self.foreign_share());
        figures.insert(Figure::PeakMemory, self.peak_memory_bytes as f64);
        Row { label: label.into(), figures }
    }

    /// What the servers cost, whatever the load: their share of a core, and the memory that they have now.
    pub fn cost_row(&self, label: impl Into<String>, servers: &dyn Processes) -> Result<Row, String> {
        let resident = servers.pids().into_iter().map(|pid| usage::memory(pid).map(|memory| memory.resident_bytes));
        Ok(Row::new(label)
            .with(Figure::CoreShare, self.core_share())
            .with(Figure::ResidentMemory, resident.sum::<Result<u64, String>>()? as f64)
            .with(Figure::ForeignCpu, self.foreign_share()))
    }

    /// The share of the machine that everything else used, from 0 to 1.
    pub fn foreign_share(&self) -> f64 {
        let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get()) as f64;
        self.foreign_cpu.as_secs_f64() / (self.elapsed.as_secs_f64() * cores)
    }

    /// The share of one core that the servers used together.
    pub fn core_share(&self) -> f64 {
        self.server_cpu.div_duration_f64(self.elapsed)
    }

    pub fn elapsed(&self) -> Duration {
        self.elapsed
    }

    /// Only the latencies of a load that shares the server with a heavier one, since its rate and CPU mean nothing.
    pub fn latency_row(&self, label: impl Into<String>, load: usize) -> Row {
        self.row(label, load).without(Figure::ServerCpu).without(Figure::ClientCpu)
    }
}
