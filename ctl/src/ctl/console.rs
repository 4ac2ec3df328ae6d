//! `console`: serves the console's page on a loopback address, and makes its calls with the tool's endpoints,
//! certificates and user.
//!
//! A request passes [`guard`], and [`site`] converts it from JSON. [`cluster`] decides which member gets the call, and
//! [`etcd`] answers those that only Kvorum knows. [`account`] tells the page whose rights it has.

mod account;
mod cluster;
mod etcd;
mod guard;
mod limits;
mod site;

use std::cell::Cell;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::rc::Rc;

use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use kvorum_client::{ErrorKind, EtcdError};
use kvorum_net::pages::http1_server;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinHandle, LocalSet, spawn_local};

use super::global::Settings;
use super::output::print_bytes;
use super::session;
use crate::command::{Action, Command, EXIT_BAD_ARGUMENTS, EXIT_BAD_CONNECTION, EXIT_ERROR, Failure, Flag, Parsed};
use account::Account;
use cluster::Cluster;
pub use etcd::revisions;
use guard::Guard;
use limits::{CONNECTIONS_MAX, REQUEST_TIME_MAX};
use site::Site;

const LISTEN: Flag = Flag::text("listen", "loopback address to serve on; port 0 is any free one").or("127.0.0.1:0");

pub const COMMAND: Command = Command {
    name: "console",
    operands: "[options]",
    about: "Show keys, leases, users and members in a browser",
    long: "Serve the console for a browser on this machine until Ctrl-C, and print the link that opens it. The link \
        works once;\nthe browser that opens it can do all that this command's certificate and user may do, and needs \
        no certificate\nitself. Works with Kvorum, and with etcd from 3.4 on, which has no load and diagnosis to show.",
    examples: &[
        ("Open the console", "kvorumctl console"),
        ("Use a fixed port, for ssh -L 8080:127.0.0.1:8080", "kvorumctl console --listen=127.0.0.1:8080"),
        (
            "Show the etcd of kubeadm, in /etc/kubernetes/pki/etcd",
            "kvorumctl console --cacert=ca.crt --cert=healthcheck-client.crt --key=healthcheck-client.key",
        ),
    ],
    flags: &[LISTEN],
    action: Action::Perform(run),
};

fn run(parsed: &Parsed) -> Result<(), Failure> {
    let address = loopback_address(parsed.value(&LISTEN))?;
    let settings = Settings::read(parsed)?;
    let config = settings.config_at(&settings.endpoints)?;
    session::block_on(LocalSet::new().run_until(async {
        let cannot_listen = |error| {
            let text = format!("cannot listen on {address}: {error}");
            Failure::new(EXIT_ERROR, text).with_detail("choose another address with --listen")
        };
        let listener = TcpListener::bind(address).await.map_err(cannot_listen)?;
        let cluster =
            Cluster::new(config, settings.logs_in()).map_err(|error| session::failure(EXIT_BAD_ARGUMENTS, &error))?;
        let account = Account::new(&settings, parsed);
        let unusable = |error| session::failure(EXIT_BAD_CONNECTION, &error);
        cluster.connect(settings.dial_timeout).await.map_err(unusable)?;
        account.describe(&cluster).await.map_err(|error| match error.kind() {
            ErrorKind::Etcd(EtcdError::UserNotFound) => unusable(error)
                .with_detail(format!("the cluster has no user {:?}: log in with --user name[:password]", account.user)),
            _ => unusable(error),
        })?;

        let interrupted = session::interrupted()?;
        let (guard, secret) = Guard::new()?;
        let address = listener.local_addr().map_err(cannot_listen)?;
        eprintln!("Open this link in a browser. It works once. Ctrl-C ends the console.");
        // A browser sends the part after `#` to no server.
        print_bytes(format!("http://{address}/console#secret={secret}\n").as_bytes())?;
        tokio::select! {
            () = interrupted => Ok(()),
            never = accept(listener, Rc::new(Site { guard, cluster, account })) => match never {},
        }
    }))
}

fn loopback_address(text: &str) -> Result<SocketAddr, Failure> {
    let numeric = text.strip_prefix("localhost:").map(|port| format!("127.0.0.1:{port}"));
    let address = numeric.as_deref().unwrap_or(text).parse::<SocketAddr>().ok();
    address.filter(|address| address.ip().is_loopback()).ok_or_else(|| {
        Failure::usage(format!("--listen {text:?} is no loopback address with a port, such as 127.0.0.1:8080"))
            .with_detail("the console has no TLS: reach it from another machine with `ssh -L`")
    })
}

async fn accept(listener: TcpListener, site: Rc<Site>) -> Infallible {
    // Oldest first, each with whether it has shown the session.
    let mut connections: Vec<(JoinHandle<()>, Rc<Cell<bool>>)> = Vec::new();
    loop {
        let Ok((socket, _)) = listener.accept().await else {
            tokio::time::sleep(kvorum_net::ACCEPT_PAUSE).await;
            continue;
        };
        connections.retain(|(task, _)| !task.is_finished());
        if connections.len() >= CONNECTIONS_MAX {
            // Other users of the machine must not be able to keep the browser out with idle connections.
            let Some(stranger) = connections.iter().position(|(_, is_known)| !is_known.get()) else { continue };
            connections.remove(stranger).0.abort();
        }
        let is_known = Rc::new(Cell::new(false));
        connections.push((spawn_local(serve(socket, Rc::clone(&site), Rc::clone(&is_known))), is_known));
    }
}

async fn serve(socket: TcpStream, site: Rc<Site>, is_known: Rc<Cell<bool>>) {
    let service = service_fn(|request| async { Ok::<_, Infallible>(site.answer(request, &is_known).await) });
    // Errors concern only this connection.
    drop(socket.set_nodelay(true));
    drop(http1_server(Some(REQUEST_TIME_MAX)).serve_connection(TokioIo::new(socket), service).await);
}
