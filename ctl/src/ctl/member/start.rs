//! `member start`: the command of a container or a service, which is the same for a first start, a restart, a new
//! member and one that has lost its data. It makes a place in the cluster if one is needed, and then becomes the
//! server.
//!
//! A new cluster is founded by the servers, because only they can answer each other at their peer ports. If no member
//! answers here, the server starts with `--wait-for-founders`. Should the cluster turn out to exist, the server waits,
//! and a second process of this command makes the place for it.
//!
//! A server with `--auto-repair` also starts if its cluster has no quorum, because only the server can tell the
//! survivors that its disk is empty.
//!
//! The decisions are those of the server: [`verdict::decide`] says whether to add or replace the member, and
//! [`kvorum_cluster::reconfiguration`] when that costs no quorum. Only the steps differ from `--auto-repair`. They go
//! through the client API, because the server may be etcd.
//!
//! It never changes or deletes data, and removes only a member at its own peer URLs that runs nowhere.

mod config_file;
mod peer_ports;
mod restore;

use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use kvorum_api::LogIndex;
use kvorum_base::golang::printable;
use kvorum_client::{Client, MemberId};
use kvorum_cluster::PeerMembers;
use kvorum_cluster::verdict::{self, Answer, Disk, Evidence, Flags, Loss, Verdict};
use kvorum_disk::directory::MemberPaths;
use kvorum_disk::lmdb::LmdbBackend;
use kvorum_disk::wal::Wal;
use kvorum_disk::{Generation, RealFileSystem};
use kvorum_node::restart::read_position;
use kvorum_store::Member;
use rustix::process::{WaitOptions, wait};

use super::changes::{add_learner, at_urls, normal_urls, promote, remove};
use super::server_flags::ServerFlags;
use super::waiting::{Hold, MayRun, Waiting, require_disconnected, require_quorum, warn_once};
use super::{PEER_URLS, initial_cluster, peer_urls};
use crate::command::{Action, Command, EXIT_ERROR, EXIT_INTERRUPTED, EXIT_IO, Failure, Flag, Parsed};
use crate::ctl::child::ChildError;
use crate::ctl::global::Settings;
use crate::ctl::probe::Roster;
use crate::ctl::session;
use crate::ctl::why::asking;
use config_file::ConfigFile;
use peer_ports::PeerPorts;
use restore::Restore;

/// How long a joining member waits until the voters accept it at their peer ports. After that the server starts, and
/// reports what is wrong. The DNS servers of Kubernetes remember for 30 s that a name did not exist.
const ACCEPTANCE_TIME_MAX: Duration = Duration::from_secs(60);

const DATA_DIR: Flag = Flag::text("data-dir", "the member's data directory");
const FOUNDERS: Flag =
    Flag::text("founders", "name=URL of the members that form a new cluster once all say that they have no data");
const PROMOTE_FOR: Flag =
    Flag::number("promote-for", "only add and promote the member while this parent process lives; set by the command");

pub const COMMAND: Command = Command {
    name: "start",
    operands: "<name> [options] -- <server> [its flags]",
    about: "Start a member, and first add or replace it if it has no data",
    long: "Start a member. If it has no data, first ask the cluster at --endpoints: remove the member that had these \
        peer URLs,\nas soon as that costs no quorum, and add a learner. A second process promotes the learner once it \
        has caught up.\n\nThe server replaces this process. It gets --name, --data-dir and the --initial- flags after \
        its own. A server with\n--config-file ignores them, so its file must have these settings.\n\nWith \
        --restore-snapshot or --restore-at, the first of the --founders restores a backup once all others have\n\
        answered that they have no data, and they join it. If the cluster exists, nothing is restored.",
    examples: &[(
        "Join a cluster, or continue in it",
        "kvorumctl member start d --endpoints=10.0.0.1:2379 --peer-urls=http://10.0.0.4:2380 --data-dir=d.etcd -- \
         kvorum",
    )],
    flags: &[
        PEER_URLS,
        DATA_DIR,
        FOUNDERS,
        restore::SNAPSHOT,
        restore::AT,
        restore::ARCHIVE,
        restore::TIMELINE,
        restore::IDENTITY,
        PROMOTE_FOR,
    ],
    action: Action::Perform(run),
};

/// The member that shall run here.
struct Local<'a> {
    name: &'a str,
    peer_urls: Vec<String>,
    data_dir: PathBuf,
    places: MemberPaths,
    founders: &'a str,
    /// The server has `--auto-repair`.
    repairs_itself: bool,
    peer_ports: PeerPorts,
    config_file: Option<ConfigFile>,
}

impl Local<'_> {
    /// Whether the server can wait for a quorum without data. A configuration file could make it found a cluster.
    fn may_wait_in_server(&self) -> bool {
        self.repairs_itself && self.config_file.is_none()
    }

    /// The name and the peer URL in each entry of `--founders`.
    fn founders(&self) -> impl Iterator<Item = (&str, &str)> {
        let entries = self.founders.split(',').filter(|entry| !entry.is_empty());
        entries.map(|entry| entry.split_once('=').unwrap_or((entry, "")))
    }
}

enum Start<'a> {
    /// With its log, a member knows its cluster.
    Continue,
    /// No cluster answers, so the server asks the other founders.
    AskFounders,
    /// No cluster exists, and this member brings the data for a new one.
    Restore(&'a Restore),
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
    let given = ServerFlags::new(server_flags.iter().map(|flag| flag.os_text().to_owned()).collect());
    let places = MemberPaths::new(Path::new(data_dir), given.value("wal-dir").as_deref().map(Path::new));
    let founders = parsed.value(&FOUNDERS);
    let repairs_itself = given.is_on("auto-repair");
    let peer_ports = PeerPorts::new(name, &given);
    let peer_urls = peer_urls(parsed)?;
    let mut local = Local {
        name,
        peer_urls,
        data_dir: data_dir.into(),
        places,
        founders,
        repairs_itself,
        peer_ports,
        config_file: None,
    };
    let is_first_founder = local.founders().next().is_some_and(|(first, _)| first == local.name);
    let restore = Restore::read(parsed, &given)?.filter(|_| is_first_founder);
    if let Some(path) = given.config_file()
        && !matches!(disk(&local)?, Disk::Unread)
    {
        if restore.is_some() {
            let failure = Failure::usage("member start cannot restore for a server that has a configuration file");
            return Err(failure.with_detail("give the server's settings as flags"));
        }
        local.config_file = Some(ConfigFile::apply(path, &mut local));
    }

    let settings = Settings::read(parsed)?;
    if parsed.is_given(&PROMOTE_FOR) {
        return session::block_on(promote_for(&settings, &local, parsed.number(&PROMOTE_FOR)));
    }
    let start = session::block_on(prepare(&settings, &local, restore.as_ref()))?;
    if let Start::Restore(restore) = start {
        restore.run(&local)?;
    }
    start_promoter()?;

    let has_no_data = !matches!(start, Start::Continue);
    let peer_urls = local.peer_urls.join(",");
    let mut command = std::process::Command::new(server.os_text());
    command.args(server_flags.iter().map(|flag| flag.os_text()));
    command.args([format!("--name={}", local.name), format!("--data-dir={data_dir}")]);
    command.arg(format!("--initial-advertise-peer-urls={peer_urls}"));
    let named = |url: &String| format!("{}={url}", local.name);
    // `existing` also keeps a member whose log has just vanished from forming a cluster of its own.
    let (members, state) = match start {
        Start::Continue | Start::Restore(_) => {
            (local.peer_urls.iter().map(named).collect::<Vec<_>>().join(","), "existing")
        }
        Start::AskFounders => {
            // A variable, because etcd refuses flags that it does not know.
            command.env("KVORUM_WAIT_FOR_FOUNDERS", "true");
            (local.founders.to_owned(), "new")
        }
        Start::Join(members) => (members, "existing"),
    };
    if let Some(file) = local.config_file.as_ref().filter(|_| has_no_data) {
        file.warn_of_ignored_flags(&members, state);
    }
    command.args([format!("--initial-cluster={members}"), format!("--initial-cluster-state={state}")]);
    Err(Failure::new(EXIT_ERROR, ChildError::Start(server.to_string(), command.exec()).to_string()))
}

async fn prepare<'a>(
    settings: &Settings,
    local: &Local<'_>,
    restore: Option<&'a Restore>,
) -> Result<Start<'a>, Failure> {
    if verdict::decide(&evidence(local, None)?) == Verdict::Serve {
        return Ok(Start::Continue);
    }

    // The first process of a container ignores the signals that it does not handle.
    let interrupted = session::interrupted()?;
    let mut waiting = Waiting::begin(settings, Duration::ZERO)?;
    let mut added_at = None;
    let step = async |roster: &Roster| {
        if let Some(members) = cluster_without_quorum(settings, roster, local).await {
            Ok(Start::Join(members))
        } else if local.founders.is_empty() || has_served(&roster.members) {
            require_quorum(roster)?;
            let start = make_place(settings, roster, local, &evidence(local, Some(roster))?).await?;
            // The certificate with which to ask is known only from flags.
            if matches!(start, Start::Join(_))
                && local.config_file.is_none()
                && added_at.get_or_insert_with(Instant::now).elapsed() < ACCEPTANCE_TIME_MAX
            {
                require_acceptance(roster, local).await?;
            }
            Ok(start)
        } else if let Some(restore) = restore {
            restore.require_new_cluster(local).await.map(|()| Start::Restore(restore))
        } else {
            Ok(Start::AskFounders)
        }
    };
    tokio::select! {
        start = waiting.until(step) => start,
        () = interrupted => Err(Failure::new(EXIT_INTERRUPTED, "interrupted before the member was started")),
    }
}

/// If this member has run before and its cluster has no quorum, returns the `--initial-cluster` for the server.
/// The server then waits for the quorum.
async fn cluster_without_quorum(settings: &Settings, roster: &Roster, local: &Local<'_>) -> Option<String> {
    if roster.has_quorum() || !local.may_wait_in_server() {
        return None;
    }

    // A login needs a quorum, but a member's report does not.
    let report_at = async |endpoint| {
        let client = Client::lazy(asking::config(settings, endpoint).ok()?).ok()?;
        client.diagnostics().report().await.ok()?.reports.pop()
    };
    let reports = join_all(roster.failing_endpoints().filter(|_| roster.members.is_empty()).map(report_at)).await;
    let members = reports.iter().flatten().next().map_or(&roster.members, |report| &report.members);

    let own = at_urls(members, &local.peer_urls)?;
    (has_served(members) && own.name == local.name).then(|| initial_cluster(local.name, MemberId(own.id), members))
}

/// Whether a cluster with these members has ever had a quorum.
fn has_served(members: &[kvorum_client::response::Member]) -> bool {
    members.iter().map(stored_form).any(|member| member.has_started())
}

/// A member of the client API's list, in the form that the rules of a start take.
fn stored_form(member: &kvorum_client::response::Member) -> Member {
    Member {
        id: kvorum_api::MemberId(member.id),
        name: member.name.clone(),
        peer_urls: normal_urls(&member.peer_urls),
        client_urls: member.client_urls.clone(),
        is_learner: member.is_learner,
    }
}

/// Holds while a healthy voter does not answer at its peer port, because a joining server exits if it is refused there.
async fn require_acceptance(roster: &Roster, local: &Local<'_>) -> Result<(), Hold> {
    for voter in roster.healthy_voters().filter_map(|seen| roster.member(seen.id()?)) {
        // The server explains unusable TLS files itself.
        let Ok(answers) = local.peer_ports.ask(voter.peer_urls.iter().map(String::as_str)).await else { break };
        if !answers.values().any(|answer| matches!(answer, Answer::Cluster(_))) {
            return Err(Hold::Wait(format!(
                "{} does not accept {} at its peer port yet; DNS may still lack this member's address",
                roster.name(MemberId(voter.id)),
                printable(local.name)
            )));
        }
    }
    Ok(())
}

/// Makes at most one change in a round, so that all voters know of the new member when it asks them. The roster
/// must show that the cluster has a quorum.
async fn make_place(
    settings: &Settings,
    roster: &Roster,
    local: &Local<'_>,
    evidence: &Evidence,
) -> Result<Start<'static>, Hold> {
    let name = printable(local.name);
    match verdict::decide(evidence) {
        Verdict::Serve => Ok(Start::Continue),
        Verdict::Join { member_id, .. } => {
            Ok(Start::Join(initial_cluster(local.name, MemberId(member_id.0), &roster.members)))
        }
        Verdict::Add => {
            if let Some(namesake) = roster.members.iter().find(|member| member.name == local.name) {
                let text =
                    format!("{name} is a member at other peer URLs: {}", printable(&namesake.peer_urls.join(",")));
                return Err(Failure::usage(text)
                    .with_detail("to move it, use `member replace` with --peer-urls")
                    .into());
            }
            add_learner(roster, &local.peer_urls).await?;
            Err(Hold::Wait(format!("the voters learn of {name}")))
        }
        Verdict::Replace(Loss::Everything { member, .. }) => {
            let id = MemberId(member.id.0);
            if roster.seen(id).is_some() {
                return Err(Hold::Wait(format!("{name} has no data here, but still runs")));
            }
            let held = |reason: String| Hold::Wait(format!("{reason}. If it is lost, run `member remove {id}`"));
            local.config_file.iter().try_for_each(ConfigFile::require_readable).map_err(held)?;
            match require_disconnected(settings, roster, id).await {
                Ok(()) => {}
                Err(connected @ MayRun::Connected(_)) => return Err(held(connected.to_string())),
                // The member's peer URLs are this machine's, where it has no data.
                Err(unknown @ MayRun::Unknown { .. }) => warn_once(format!("{unknown}. It counts as down")),
            }
            remove(settings, roster, id).await?;
            Err(Hold::Wait(format!("{name} had lost its data, and is added again")))
        }
        verdict @ Verdict::Wait(_) => Err(Hold::Wait(verdict.explain(evidence))),
        verdict => Err(Failure::new(EXIT_ERROR, verdict.explain(evidence)).into()),
    }
}

/// The files are looked at after the roster was made. So a member that the roster shows as started has its log by then.
fn evidence(local: &Local<'_>, roster: Option<&Roster>) -> Result<Evidence, Failure> {
    let flags = Flags {
        name: local.name.to_owned(),
        data_dir: local.data_dir.clone(),
        peer_urls: normal_urls(&local.peer_urls),
        ..Flags::default()
    };
    let mut evidence = Evidence::of_files(flags, disk(local)?);
    if let Some(roster) = roster {
        let members = roster.members.iter().map(stored_form);
        let cluster =
            PeerMembers { cluster_id: roster.cluster_id, members: members.collect(), ..PeerMembers::default() };
        evidence.record("--endpoints".to_owned(), Answer::Cluster(cluster));
    }
    Ok(evidence)
}

/// The server reads the files, and judges them again.
fn disk(local: &Local<'_>) -> Result<Disk, Failure> {
    let places = &local.places;
    if Wal::exists(&RealFileSystem, &places.wal).map_err(unreadable)? {
        return Ok(Disk::Unread);
    }

    // An interrupted first start leaves a database without entries.
    let live = LmdbBackend::find_live(&places.backend()).map_err(unreadable)?;
    let has_entries = |file: &Path| {
        let position = Generation::open_read_only(file).ok().and_then(|database| read_position(&database).ok());
        position.is_none_or(|position| position.consistent_index > LogIndex(0))
    };
    if live.is_some_and(|live| has_entries(&live.file)) || places.database().exists() {
        if local.repairs_itself {
            return Ok(Disk::Unread);
        }
        return Ok(Disk::Unusable(format!(
            "{} has a database, but no log is in {}. To replace the member, move that folder away",
            places.member.display(),
            places.wal.display()
        )));
    }
    Ok(Disk::Empty)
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
    started.map_err(|error| Failure::new(EXIT_ERROR, format!("cannot start a second process: {error}")))?;
    prevent_zombies();
    Ok(())
}

/// Lets the kernel remove this process's children when they end. The server inherits the setting, and waits for no
/// child. Detaching the child would not help: in a container the server is process 1, which adopts all orphans.
#[allow(unsafe_code)]
fn prevent_zombies() {
    // SAFETY: ignoring a signal runs no code of this program.
    unsafe { libc::signal(libc::SIGCHLD, libc::SIG_IGN) };
    // A child may have ended before that.
    while let Ok(Some(_)) = wait(WaitOptions::NOHANG) {}
}

/// Makes a place for a server that waits for one, and promotes it. Ends when the member votes, or its process has
/// ended.
async fn promote_for(settings: &Settings, local: &Local<'_>, server: i64) -> Result<(), Failure> {
    let step = async |roster: &Roster| {
        if i64::from(std::os::unix::process::parent_id()) != server {
            return Ok(());
        }
        require_quorum(roster)?;

        // Read the data directory only once for each decision: the starting server may be creating files in it.
        if !local.founders.is_empty()
            && let evidence @ Evidence { disk: Disk::Empty, .. } = evidence(local, Some(roster))?
        {
            make_place(settings, roster, local, &evidence).await?;
            return Err(Hold::Wait(format!("{} has not joined yet", printable(local.name))));
        }
        match at_urls(&roster.members, &local.peer_urls) {
            Some(member) if member.is_learner => promote(roster, MemberId(member.id)).await,
            _ => Ok(()),
        }
    };
    Waiting::begin(settings, Duration::ZERO)?.until(step).await
}
