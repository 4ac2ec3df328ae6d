//! `kvorum join`: asks a cluster for a place, and sets the member up with what the cluster sends.

use std::io::Read;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use kvorum_authority::Digest;
use kvorum_authority::folder::{self, Folder};
use kvorum_authority::token::Token;
use kvorum_base::flags::{Flag, Parsed};
use kvorum_base::golang::printable;
use kvorum_base::urls::split_host_port;
use kvorum_cluster::joining::Joiner;
use kvorum_config::SavedFiles;
use kvorum_member::storage::{FolderLock, LockError};
use kvorum_net::lookup;
use kvorum_net::stream::Stream;
use kvorum_net::tls::enrollment::{Stranger, connect_as_joiner};
use kvorum_server::enrollment::messages::{self, Rejection, Request, Response};
use tokio::time::timeout;

use super::address::Address;
use super::directory::{Staged, has_data};
use super::identity::Identity;
use super::runner::Runner;
use super::{ADDRESS, Command, DATA_DIR, NAME, RESET};

const TOKEN_FILE: Flag = Flag::text("token-file", "read the token from this file");
const REPLACE: Flag = Flag::text("replace", "name, id or host of a dead member whose place this machine takes");

/// A longer file was named by mistake.
const TOKEN_FILE_BYTES_MAX: u64 = 64 * 1024;

/// How long a member may take to accept a connection and to prove who it is. That allows for two lost packets.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(4);

/// How long a member may take to respond. It may remove a member and add one, and waits for silent members before each.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(30);

/// How long the command tries while no member accepts a connection. `kvorum init` may have printed the token just now.
const UNREACHABLE_TIME_MAX: Duration = Duration::from_secs(3);

/// How long the command tries while the cluster says to wait. Members notice a lost machine within 20 s.
const WAIT_TIME_MAX: Duration = Duration::from_secs(40);

const RETRY_INTERVAL: Duration = Duration::from_millis(300);

pub const COMMAND: Command = Command {
    help: "\
Usage: kvorum join TOKEN [flags]

Make this machine a member of a cluster. `kvorum init` and `kvorumctl token create` print the token. With - in its
place, it is read from standard input. After an interruption, the same command continues the join.

A machine with the name and address of a dead member replaces that member. Any other needs --replace for that.

If the systemd service kvorum is installed, it is enabled and started. Otherwise the member runs in the foreground,
with its data in default.etcd. kvorumctl then finds the credentials of root by itself.
",
    flags: &[NAME, ADDRESS, DATA_DIR, RESET, REPLACE, TOKEN_FILE],
    takes_token: true,
    run,
};

fn run(parsed: &Parsed) -> anyhow::Result<()> {
    let token = read_token(parsed)?;
    let runner = Runner::choose(parsed)?;
    let files = &runner.files;
    let certs = Folder(files.certs.clone());
    let is_member =
        has_data(files) && certs.keyring().is_ok_and(|own| own.is_some_and(|own| own.fingerprint() == token.authority));
    let mut replaced = parsed.is_given(&REPLACE).then(|| printable(parsed.value(&REPLACE)));
    match (is_member, parsed.is_set(&RESET)) {
        // The cluster is not asked, because its quorum may need this very member.
        (true, _) if certs.is_joining_with(&token)? => Identity::check_unchanged(parsed, files)?,
        (true, false) => {
            Identity::check_unchanged(parsed, files)?;
            if let Some(other) = replaced.take() {
                eprintln!("Warning: this machine is a member already, so it does not replace {other} now.");
            }
        }
        (true, true) => check_stopped(files)
            .and_then(|()| enroll(parsed, &token, &runner))
            .context("without --reset, this machine continues as the member that it is")?,
        (false, false) if has_data(files) => bail!(
            "{} has data of another cluster, of a removed member, or from before a restore or a change of the \
             authority. Add --reset to move them aside",
            files.data_dir.display()
        ),
        (false, _) => enroll(parsed, &token, &runner)?,
    }

    runner.start()?;
    let endpoints = String::from_utf8_lossy(&folder::read(&files.certs.endpoints())?.unwrap_or_default()).into_owned();
    let replacement = replaced.map(|other| format!(" in place of {other}")).unwrap_or_default();
    println!("This machine is a member{replacement}, and votes. The cluster's endpoints are {}", endpoints.trim());
    if endpoints.split(',').count() == 2 {
        println!("A cluster of two stops if either member fails, so join a third machine.");
    }
    Ok(())
}

/// A join never stops a member of the cluster that it joins. Two such joins at once would each count on the other's
/// vote.
fn check_stopped(files: &SavedFiles) -> anyhow::Result<()> {
    match FolderLock::take(&files.data_dir) {
        Err(LockError::InUse { .. }) => bail!(
            "the member still runs on this machine. To replace it, stop it first, but only if the others have a quorum \
             without it. A cluster of one or two needs another machine before that"
        ),
        lock => Ok(lock.map(drop)?),
    }
}

/// Gets a place in the cluster, and writes the member's files.
fn enroll(parsed: &Parsed, token: &Token, runner: &Runner) -> anyhow::Result<()> {
    let identity = Identity::choose(parsed, &runner.files, || Address::towards(&token.addresses))?;
    let replaces = parsed.is_given(&REPLACE).then(|| parsed.value(&REPLACE).to_owned());
    let joiner =
        Joiner { name: identity.name.clone(), peer_url: identity.address.peer_url(), replaces, is_trial: false };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(ask_cluster(token, Joiner { is_trial: true, ..joiner.clone() }))?;

    // Former data stay in place until the cluster has committed the removal of their member.
    runner.while_stopped(|| {
        // The cluster tries to connect to the peer port.
        let _ports = identity.address.bind()?;
        let staged = Staged::begin(&runner.files)?;
        let Response::Admitted { keyring, initial_cluster } = runtime.block_on(ask_cluster(token, joiner))? else {
            bail!("the cluster's response is of another release");
        };
        let certs = staged.write(&runner.files, &identity, &keyring, None, Vec::new())?;
        folder::write(&certs.0.initial_cluster(), initial_cluster)?;
        certs.begin_join(token)?;
        runner.install(staged)
    })
}

fn read_token(parsed: &Parsed) -> anyhow::Result<Token> {
    let read = |source: &mut dyn Read| {
        let mut bytes = Vec::new();
        source.take(TOKEN_FILE_BYTES_MAX).read_to_end(&mut bytes).map(|_| String::from_utf8_lossy(&bytes).into_owned())
    };
    let text = match (&parsed.operands[..], parsed.is_given(&TOKEN_FILE)) {
        ([dash], false) if &**dash == "-" => read(&mut std::io::stdin()).context("standard input")?,
        ([text], false) => text.to_string(),
        // The error leaves out the path, which may be a token by mistake.
        ([], true) => std::fs::File::open(parsed.value(&TOKEN_FILE))
            .and_then(|mut file| read(&mut file))
            .context("cannot read --token-file")?,
        _ => bail!("give one token: as an argument, with --token-file, or as - for standard input"),
    };
    Ok(Token::find_in(&text)?)
}

/// Why an address has not led to a response, in the order in which the reasons are worth waiting for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Setback {
    OtherServer,
    Unreachable,
    Busy,
}

/// Asks the token's members until one of them decides.
async fn ask_cluster(token: &Token, joiner: Joiner) -> anyhow::Result<Response> {
    let request = Request::Join { secret: token.secret, joiner };
    let began = Instant::now();
    let mut shown = String::new();
    loop {
        // Silent members must not delay the others, but only one member at a time may act.
        let connect_to = async |address: &String| (printable(address).to_string(), connect(token, address).await);
        let mut connections: FuturesUnordered<_> = token.addresses.iter().map(connect_to).collect();
        let mut setbacks = Vec::new();
        while let Some((address, connection)) = connections.next().await {
            let (setback, reason) = match connection {
                Err(failure) => failure,
                Ok(stream) => match timeout(RESPONSE_TIME_MAX, messages::exchange(stream, &request)).await {
                    Ok(Ok(Err(Rejection::Refused(reason)))) => bail!("{}", printable(&reason)),
                    Ok(Ok(Err(Rejection::Wait(reason)))) => (Setback::Busy, printable(&reason).to_string()),
                    Ok(Ok(Err(Rejection::Unreachable(reason)))) => {
                        (Setback::Unreachable, printable(&reason).to_string())
                    }
                    Ok(Ok(Ok(response))) => return Ok(response),
                    Ok(Err(error)) => (Setback::Busy, error.to_string()),
                    Err(_) => (Setback::Busy, "it does not respond".to_owned()),
                },
            };
            setbacks.push((setback, format!("{address}: {reason}")));
        }

        let (setback, reason) = setbacks.iter().max().expect("a token has an address");
        let patience = match setback {
            Setback::OtherServer => Duration::ZERO,
            Setback::Unreachable => UNREACHABLE_TIME_MAX,
            Setback::Busy => WAIT_TIME_MAX,
        };
        if began.elapsed() >= patience {
            bail!("cannot join:{}", setbacks.iter().map(|(_, reason)| format!("\n  {reason}")).collect::<String>());
        }
        if *setback == Setback::Busy && *reason != shown {
            eprintln!("Waiting for {reason}");
            shown.clone_from(reason);
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Connects to an address of the token, and verifies that a member of the token's cluster is there.
async fn connect(token: &Token, address: &str) -> Result<Stream, (Setback, String)> {
    let unreachable = |reason: &dyn std::fmt::Display| {
        (Setback::Unreachable, format!("{reason}. Check that this member runs, and that no firewall blocks the port"))
    };
    let connecting = async {
        let (host, port) = split_host_port(address).unwrap_or_default();
        let socket =
            lookup::connect(host, port.parse().unwrap_or_default()).await.map_err(|error| unreachable(&error))?;
        connect_as_joiner(socket, |der| Digest::of(der) == token.authority).await.map_err(|stranger| match stranger {
            Stranger::Unanswered(error) => unreachable(&error),
            stranger => (Setback::OtherServer, stranger.to_string()),
        })
    };
    timeout(CONNECT_TIME_MAX, connecting).await.unwrap_or_else(|_| Err(unreachable(&"no answer")))
}
