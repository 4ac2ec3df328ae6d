//! The test environment: a server, a proxy in front of it, and a client that connects through the proxy. Everything
//! uses free ports and temporary folders, and ends with the test.

use kvorum_client::{Client, Config};
use kvorum_testkit::{process, tools};
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

pub use kvorum_testkit::wait::{LONG, soon};

/// The server that a test runs against.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Kvorum,
    /// etcd 3.7, built from its Go modules unless it already exists.
    Etcd37,
    /// The installed etcd; Debian's is 3.4.
    Installed,
}

/// All servers.
pub const ALL_SERVERS: &[Kind] = &[Kind::Kvorum, Kind::Etcd37, Kind::Installed];

/// Servers of the current version: enough for tests of network faults, which hardly depend on the server.
pub const CURRENT_SERVERS: &[Kind] = &[Kind::Kvorum, Kind::Etcd37];

/// Makes password hashing fast.
const FAST_PASSWORD_HASHING: &str = "--bcrypt-cost=4";

/// With these flags, etcd starts faster and expires leases sooner.
const QUICK_FLAGS: &[&str] = &["--heartbeat-interval=20", "--election-timeout=200", FAST_PASSWORD_HASHING];

enum Server {
    Embedded(Box<kvorum_embedded::Member>),
    Process(Box<process::Member>),
}

pub struct World {
    pub kind: Kind,
    server: Server,
    pub proxy: Proxy,
    pub client: Client,
}

impl World {
    /// None if the server is not installed, which is printed.
    pub async fn start(kind: Kind, flags: &[&str]) -> Option<World> {
        let server = match kind {
            Kind::Kvorum => {
                let flags = [&[FAST_PASSWORD_HASHING], flags].concat();
                Server::Embedded(Box::new(kvorum_embedded::Member::start_with_flags(&flags)))
            }
            Kind::Etcd37 | Kind::Installed => {
                let installed = kind == Kind::Installed;
                let binary = if installed { tools::installed_etcd() } else { tools::etcd() };
                let binary = tools::or_skip(binary)?;
                let flags = [QUICK_FLAGS, flags].concat();
                Server::Process(Box::new(process::Member::start(&binary, &flags).unwrap()))
            }
        };
        let proxy = Proxy::start(address(&server.url())).await;
        let client = Client::connect_with(config(&proxy)).await.unwrap();
        Some(World { kind, server, proxy, client })
    }

    /// The URL of the server itself, without the proxy.
    pub fn direct_url(&self) -> String {
        self.server.url()
    }

    /// The configuration of a client that connects through the proxy.
    pub fn config(&self) -> Config {
        config(&self.proxy)
    }

    /// Stops the server cleanly and starts it again over the same data. Clients see their connections break.
    pub fn restart(&mut self) {
        self.stop();
        self.start_again();
    }

    pub fn stop(&mut self) {
        match &mut self.server {
            Server::Embedded(member) => member.running = None,
            Server::Process(member) => {
                member.stop();
            }
        }
        // The server of another test may get the port now.
        self.proxy.set(Mode::Cut);
    }

    pub fn start_again(&mut self) {
        match &mut self.server {
            Server::Embedded(member) => member.restart(),
            Server::Process(member) => drop(member.restart().unwrap()),
        }
        self.proxy.set_target(address(&self.server.url()));
        self.proxy.set(Mode::Pass);
    }
}

impl Server {
    fn url(&self) -> String {
        match self {
            Server::Embedded(member) => member.client_url(),
            Server::Process(member) => member.url().to_owned(),
        }
    }
}

pub fn address(url: &str) -> SocketAddr {
    url.strip_prefix("http://").unwrap().parse().unwrap()
}

/// With short pauses between retries, since servers restart quickly, and time for calls on a busy machine.
fn config(proxy: &Proxy) -> Config {
    Config::new([proxy.url()]).backoff(Duration::from_millis(10), Duration::from_millis(100)).request_timeout(LONG)
}

/// Runs a test against several kinds of server at the same time, since tests mostly wait. Each has its own runtime,
/// with a thread that serves the client's connections even while the test waits for its member to stop.
pub fn run_on<F: Future<Output = ()>>(kinds: &[Kind], flags: &[&str], test: impl Fn(World) -> F + Sync) {
    let test = &test;
    let run = |kind: Kind| {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        runtime.block_on(async {
            if let Some(world) = World::start(kind, flags).await {
                soon(test(world)).await;
            }
        });
    };
    let failed: Vec<Kind> = std::thread::scope(|scope| {
        let threads: Vec<_> = kinds.iter().map(|&kind| (kind, scope.spawn(move || run(kind)))).collect();
        threads.into_iter().filter_map(|(kind, thread)| thread.join().is_err().then_some(kind)).collect()
    });
    assert!(failed.is_empty(), "the test failed on {failed:?}");
}

/// Defines two tests for every function listed: one against Kvorum, and one against the other kinds of server.
macro_rules! tests_on {
    ($kinds:expr => $($case:ident),* $(,)?) => {
        crate::world::tests_on!($kinds, &[] => $($case),*);
    };
    ($kinds:expr, $flags:expr => $($case:ident),* $(,)?) => {
        $(mod $case {
            use crate::world::{Kind, run_on};

            #[test]
            fn kvorum() {
                run_on(&[Kind::Kvorum], $flags, super::$case);
            }

            #[test]
            #[ignore = "needs etcd"]
            fn etcd() {
                let others: Vec<Kind> = $kinds.iter().copied().filter(|kind| *kind != Kind::Kvorum).collect();
                run_on(&others, $flags, super::$case);
            }
        })*
    };
}

pub(crate) use tests_on;

/// What a proxy does with connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    Pass,
    /// Breaks open connections, and closes new ones at once.
    Cut,
    /// Stops forwarding without closing anything; accepts new connections but never answers them.
    Swallow,
    /// Forwards requests, but not the server's answers.
    SwallowAnswers,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct ProxyState {
    mode: Mode,
    target: SocketAddr,
    /// Counts the events that broke connections, so that a cut is noticed even if new connections may already pass
    /// again.
    cuts: u64,
}

/// A TCP proxy on its own port.
pub struct Proxy {
    address: SocketAddr,
    state: watch::Sender<ProxyState>,
}

impl Proxy {
    pub async fn start(target: SocketAddr) -> Proxy {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (state, receiver) = watch::channel(ProxyState { mode: Mode::Pass, target, cuts: 0 });
        tokio::spawn(async move {
            let mut ended = receiver.clone();
            loop {
                tokio::select! {
                    accepted = listener.accept() => {
                        let Ok((client, _)) = accepted else { return };
                        tokio::spawn(pass(client, receiver.clone()));
                    }
                    // The sender is dropped with the proxy.
                    changed = ended.changed() => if changed.is_err() { return },
                }
            }
        });
        Proxy { address, state }
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    pub fn set(&self, mode: Mode) {
        self.state.send_modify(|state| {
            state.mode = mode;
            state.cuts += u64::from(mode == Mode::Cut);
        });
    }

    /// Breaks all open connections, and accepts new ones.
    pub fn cut_once(&self) {
        self.set(Mode::Cut);
        self.set(Mode::Pass);
    }

    /// Connects new clients to another server, and breaks all open connections.
    pub fn set_target(&self, target: SocketAddr) {
        self.state.send_modify(|state| {
            state.target = target;
            state.cuts += 1;
        });
    }
}

async fn pass(mut client: TcpStream, mut state: watch::Receiver<ProxyState>) {
    let ProxyState { mut mode, target, cuts } = *state.borrow_and_update();
    let mut server = match mode {
        Mode::Cut => return,
        Mode::Swallow => {
            // Keeps the connection open without answering, until the state changes.
            drop(state.changed().await);
            return;
        }
        Mode::Pass | Mode::SwallowAnswers => match TcpStream::connect(target).await {
            Ok(server) => server,
            Err(_) => return,
        },
    };
    client.set_nodelay(true).ok();
    server.set_nodelay(true).ok();
    let mut upwards = vec![0; 64 * 1024];
    let mut downwards = vec![0; 64 * 1024];
    loop {
        let moved: io::Result<usize> = tokio::select! {
            changed = state.changed() => {
                let new = *state.borrow_and_update();
                mode = new.mode;
                if changed.is_err() || new.cuts != cuts {
                    return;
                }
                Ok(1)
            }
            read = client.read(&mut upwards), if mode != Mode::Swallow => match read {
                Ok(count) if count > 0 => server.write_all(&upwards[..count]).await.map(|()| count),
                other => other,
            },
            read = server.read(&mut downwards), if matches!(mode, Mode::Pass) => match read {
                Ok(count) if count > 0 => client.write_all(&downwards[..count]).await.map(|()| count),
                other => other,
            },
        };
        if !matches!(moved, Ok(count) if count > 0) {
            return;
        }
    }
}

/// Retries a call that a lost connection interrupted.
pub async fn retry_transient<T, F: Future<Output = kvorum_client::Result<T>>>(call: impl Fn() -> F) -> T {
    loop {
        match call().await {
            Ok(value) => return value,
            Err(error) => assert!(error.is_transient(), "{error:?}"),
        }
    }
}
