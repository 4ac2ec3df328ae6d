//! `member start`: the command of a container or a service, which is the same for a first start, a restart, a new member
//! and one that has lost its data. It makes a place in the cluster if one is needed, and then becomes the server.
//!
//! It never changes or deletes data, and removes only a member at its own peer URLs that runs nowhere.

use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::time::Duration;

use kvorum_base::golang::printable;
use kvorum_client::MemberId;
use kvorum_disk::RealFileSystem;
use kvorum_disk::directory::MemberPaths;
use kvorum_disk::lmdb::LmdbBackend;
use kvorum_disk::wal::Wal;

use super::changes::{add_learner, at_urls, is_connected, promote, remove};
use super::waiting::{Hold, Waiting, require_quorum};
use super::{PEER_URLS, initial_cluster, peer_urls};
use crate::command::{Action, Command, EXIT_ERROR, EXIT_INTERRUPTED, EXIT_IO, Failure, Flag, Parsed};
use crate::ctl::child::ChildError;
use crate::ctl::global::Settings;
use crate::ctl::probe::Roster;
use crate::ctl::session;

const DATA_DIR: Flag = Flag::text("data-dir", "the member's data directory, which also holds its log");
const FOUNDERS: Flag =
    Flag::text("founders", "name=URL of the members that form a new cluster if none answers; leave it out afterwards");
const PROMOTE_FOR: Flag =
    Flag::number("promote-for", "only promote the member, while this parent process lives; the command sets it itself");

pub const COMMAND: Command = Command {
    name: "start",
    operands: "<name> [options] -- <server> [its flags]",
    about: "Start a member, and first add or replace it if it has no data",
    long: "Start a member. If it has no data, first ask the cluster at --endpoints: remove the member that had these peer URLs,\n\
           as soon as that costs no quorum, and add a learner. A second process promotes the learner once it has caught up.\n\n\
           The server replaces this process. It gets --name, --data-dir and the --initial- flags after its own, so it can use\n\
           neither --config-file nor --wal-dir.",
    examples: &[(
        "Join a cluster, or continue in it",
        "kvorumctl member start d --endpoints=10.0.0.1:2379 --peer-urls=http://10.0.0.4:2380 --data-dir=d.etcd -- kvorum",
    )],
    flags: &[PEER_URLS, DATA_DIR, FOUNDERS, PROMOTE_FOR],
    action: Action::Perform(run),
};

/// The member that shall run here.
struct Local<'a> {
    name: &'a str,
    peer_urls: Vec<String>,
    places: MemberPaths,
    founders: &'a str,
}

enum Start {
    /// With its log, a member knows its cluster.
    Continue,
    Found,
    /// With this `--initial-cluster`.
    Join(String),
}

fn run(parsed: &Parsed) -> Result<(), Failure> {
    let ([name, server, server_flags @ ..], Some(1)) = (&parsed.operands[..], parsed.separator) else {
        return Err(Failure::usage("member start needs a name, and after -- the command of the server"));
    };
    let data_dir = parsed.value(&DATA_DIR);
    if data_dir.is_empty() {
        return Err(Failure::usage("member start needs --data-dir"));
    }
    let places = MemberPaths::new(Path::new(data_dir), None);
    let local = Local { name, peer_urls: peer_urls(parsed)?, places, founders: parsed.value(&FOUNDERS) };
    let settings = Settings::read(parsed)?;
    if parsed.is_given(&PROMOTE_FOR) {
        return session::block_on(promote_for(&settings, &local, parsed.number(&PROMOTE_FOR)));
    }
    let start = session::block_on(prepare(&settings, &local))?;
    start_promoter()?;

    let peer_urls = local.peer_urls.join(",");
    let mut command = std::process::Command::new(server.os_text());
    command.args(server_flags.iter().map(|flag| flag.os_text()));
    command.args([format!("--name={}", local.name), format!("--data-dir={data_dir}")]);
    command.arg(format!("--initial-advertise-peer-urls={peer_urls}"));
    let named = |url: &String| format!("{}={url}", local.name);
    // `existing` also keeps a member whose log has just vanished from forming a cluster of its own.
    let (members, state) = match start {
        Start::Continue => (local.peer_urls.iter().map(named).collect::<Vec<_>>().join(","), "existing"),
        Start::Found => (local.founders.to_owned(), "new"),
        Start::Join(members) => (members, "existing"),
    };
    command.args([format!("--initial-cluster={members}"), format!("--initial-cluster-state={state}")]);
    Err(Failure::new(EXIT_ERROR, ChildError::Start(server.to_string(), command.exec()).to_string()))
}

async fn prepare(settings: &Settings, local: &Local<'_>) -> Result<Start, Failure> {
    if Wal::exists(&RealFileSystem, &local.places.wal).map_err(unreadable)? {
        return Ok(Start::Continue);
    }
    // The first process of a container ignores the signals that it does not handle.
    let interrupted = session::interrupted()?;
    let mut waiting = Waiting::begin(settings, Duration::ZERO)?;
    tokio::select! {
        start = waiting.until(async |roster| make_place(settings, roster, local).await) => start,
        () = interrupted => Err(Failure::new(EXIT_INTERRUPTED, "interrupted before the member was started")),
    }
}

/// Makes at most one change in a round, so that all voters know of the new member when it asks them.
async fn make_place(settings: &Settings, roster: &Roster, local: &Local<'_>) -> Result<Start, Hold> {
    let has_served = roster.members.iter().any(|member| !member.client_urls.is_empty());
    if !local.founders.is_empty() && !has_served {
        return Ok(Start::Found);
    }
    require_quorum(roster)?;
    let name = printable(local.name);
    let Some(member) = at_urls(roster, &local.peer_urls) else {
        if let Some(namesake) = roster.members.iter().find(|member| member.name == local.name) {
            let text = format!("{name} is a member at other peer URLs: {}", printable(&namesake.peer_urls.join(",")));
            return Err(Failure::usage(text).with_detail("to move it, use `member replace` with --peer-urls").into());
        }
        add_learner(roster, &local.peer_urls).await?;
        return Err(Hold::Wait(format!("the voters learn of {name}")));
    };
    let id = MemberId(member.id);
    if member.client_urls.is_empty() {
        return Ok(Start::Join(initial_cluster(local.name, id, &roster.members)));
    }
    if roster.seen(id).is_some() || is_connected(settings, roster, id).await {
        return Err(Hold::Wait(format!("{name} has no data here, but still runs or is connected to other members")));
    }
    if LmdbBackend::exists(&local.places.backend()).map_err(unreadable)? || local.places.database().exists() {
        let text = format!("{} has a database, but no log", local.places.member.display());
        return Err(Failure::new(EXIT_ERROR, text).with_detail("to replace the member, move that folder away").into());
    }
    remove(settings, roster, id).await?;
    Err(Hold::Wait(format!("{name} had lost its data, and is added again")))
}

fn unreadable(error: impl std::error::Error) -> Failure {
    Failure::new(EXIT_IO, error.to_string())
}

/// Runs this command line again in the background, at each start: a learner may have restarted.
fn start_promoter() -> Result<(), Failure> {
    let mut arguments: Vec<OsString> = std::env::args_os().skip(1).collect();
    let separator = arguments.iter().position(|argument| argument == "--").expect("the server follows one");
    arguments.insert(separator, format!("--{}={}", PROMOTE_FOR.name, std::process::id()).into());
    let started = std::env::current_exe().and_then(|tool| std::process::Command::new(tool).args(arguments).spawn());
    started.map(drop).map_err(|error| Failure::new(EXIT_ERROR, format!("cannot start a second process: {error}")))
}

/// Ends when the member votes, or its process has ended.
async fn promote_for(settings: &Settings, local: &Local<'_>, server: i64) -> Result<(), Failure> {
    let step = async |roster: &Roster| {
        if i64::from(std::os::unix::process::parent_id()) != server {
            return Ok(());
        }
        require_quorum(roster)?;
        match at_urls(roster, &local.peer_urls) {
            Some(member) if member.is_learner => promote(roster, MemberId(member.id)).await,
            _ => Ok(()),
        }
    };
    Waiting::begin(settings, Duration::ZERO)?.until(step).await
}
