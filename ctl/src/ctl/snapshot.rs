//! `snapshot save`: saves a member's database to a file. The download is written to a file with the suffix `.part`,
//! which is renamed when it is complete, its checksum is verified, and it is synced to disk. The file name `-`
//! means standard output.

mod receive;

use std::fs::{File, OpenOptions};
use std::io::{IsTerminal as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use kvorum_base::golang::printable;
use kvorum_client::{Client, Error, ErrorKind, EtcdError, MemberId};
use tokio::io::AsyncWriteExt as _;

use super::endpoint::client_at;
use super::global::Settings;
use super::long_call::{Watchdog, Work};
use super::output::{is_standard_output, print_bytes};
use super::probe::{self, Prober};
use super::session;
use super::session::{error_text, failure, failure_saying, status_text};
use crate::command::{Action, Command, EXIT_BAD_ARGUMENTS, EXIT_INTERRUPTED, Failure, Flag, Parsed};
use crate::progress::Progress;
use kvorum_base::{golang, units};

/// A snapshot contains every key and the password hashes, so only its owner may read it.
const FILE_MODE: u32 = 0o600;

/// The time for choosing a member, unless `--dial-timeout` is longer. `--command-timeout` must suffice for the
/// download, and is too long for this.
const CHOICE_TIME_MAX: Duration = Duration::from_secs(5);

const OWN_COPY_HINT: &str =
    "to save what one member has, even without a quorum, give only its endpoint and add --own-copy";

pub const COMMAND: Command = Command {
    name: "snapshot",
    operands: "<subcommand>",
    about: "Save a backup of the whole database",
    long: "Save a backup of the whole database. To restore one, use `kvorumutl snapshot restore`.",
    action: Action::Group(&[SAVE, STATUS, receive::COMMAND]),
    ..Command::EMPTY
};

const OWN_COPY: Flag =
    Flag::switch("own-copy", "save what one member has, even without a quorum; it may lack acknowledged writes");

/// etcdctl has this command up to version 3.5, and many backup jobs check their files with it.
const STATUS: Command = Command {
    name: "status",
    operands: "<filename>",
    about: "Check a backup, as `kvorumutl snapshot status` does",
    action: Action::Run(crate::utl::snapshot::status),
    ..Command::EMPTY
};

const SAVE: Command = Command {
    name: "save",
    operands: "<filename>",
    about: "Save all keys, leases, users and roles to a file",
    long: "Save all keys, leases, users and roles to a file. It has every write that was acknowledged before the\n\
           command began, or the command fails. Of several endpoints, it uses a voter without the alarm\n\
           CORRUPT, and tries another if that one fails. The file name - means standard output.\n\
           To make a new cluster from the file, run `kvorumutl snapshot restore` for each of its members.",
    examples: &[
        ("Save a backup", "kvorumctl snapshot save backup.db"),
        ("Check it", "kvorumutl snapshot status backup.db -w table"),
        ("Restore it for a new member", "kvorumutl snapshot restore backup.db --data-dir new-data"),
        ("Rescue the data of a member without a quorum", "kvorumctl snapshot save rescued.db --own-copy"),
    ],
    flags: &[OWN_COPY],
    action: Action::Perform(save),
};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Target<'a> {
    File(&'a Path),
    /// Standard output, which gets nothing but the snapshot.
    Output,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Wanted {
    /// Every write that was acknowledged before the command began.
    Current,
    OwnCopy,
}

fn save(parsed: &Parsed) -> Result<(), Failure> {
    let [path] = &parsed.operands[..] else {
        return Err(Failure::usage("snapshot save expects one argument <filename>"));
    };
    let target = if is_standard_output(path) { Target::Output } else { Target::File(Path::new(path.os_text())) };
    if target == Target::Output && std::io::stdout().is_terminal() {
        let hint = "redirect it to a file, and do not give `kubectl exec` or `docker exec` the flag -t";
        return Err(Failure::usage("standard output is a terminal").with_detail(hint));
    }
    let settings = Settings::read(parsed)?;
    session::block_on(async {
        let version = match &settings.endpoints[..] {
            [endpoint] if parsed.is_set(&OWN_COPY) => {
                let client = client_without_quorum(&settings, endpoint).await.map_err(interrupted)?;
                download_in_time(&settings, &client, Wanted::OwnCopy, target).await?
            }
            _ if parsed.is_set(&OWN_COPY) => {
                return Err(Failure::usage("--own-copy saves the data of one member: give only its endpoint"));
            }
            [endpoint] => {
                let client =
                    client_at(&settings, endpoint).await.map_err(|failure| match is_login_unanswered(&failure) {
                        true => interrupted(with_own_copy_hint(failure)),
                        false => interrupted(failure),
                    })?;
                download_in_time(&settings, &client, Wanted::Current, target).await?
            }
            _ => download_from_any(&settings, target).await?,
        };
        if target == Target::Output {
            return Ok(());
        }
        let mut text = format!("Snapshot saved at {path}\n");
        if !version.is_empty() {
            text += &format!("Server version {version}\n");
        }
        print_bytes(text.as_bytes())
    })
}

/// A client for one member. A login needs a quorum, so Kvorum also takes the password in place of a token.
async fn client_without_quorum(settings: &Settings, endpoint: &str) -> Result<Client, Failure> {
    let failure = match client_at(settings, endpoint).await {
        Err(failure) if is_login_unanswered(&failure) => Some(failure),
        Ok(_) if !settings.logs_in() => None,
        outcome => return outcome,
    };
    // With this mark, a member also answers that has restarted, and waits for a quorum.
    let client = Client::lazy(settings.config_without_login(endpoint)?.for_diagnosis())?;
    let Some(failure) = failure else { return Ok(client) };

    // etcd would write that token to its log. It has no reports, and rejects this call before it reads the token.
    match client.diagnostics().report().await {
        Ok(_) => Ok(client),
        Err(error) if session::is_refusal(&error) => Err(error.into()),
        Err(_) => Err(failure),
    }
}

fn is_login_unanswered(failure: &Failure) -> bool {
    failure.exit_code != EXIT_BAD_ARGUMENTS && failure.cause != Some(EtcdError::AuthFailed)
}

/// The member may have waited for a quorum.
fn timed_out(failure: Failure, wanted: Wanted) -> Failure {
    if wanted == Wanted::Current { with_own_copy_hint(failure) } else { failure }
}

fn with_own_copy_hint(failure: Failure) -> Failure {
    let detail = session::explanations([&*failure.detail, OWN_COPY_HINT]);
    failure.with_detail(detail)
}

/// Downloads a snapshot from a healthy member. If that member fails, for example because it meets damage in its
/// database, tries the other healthy members.
async fn download_from_any(settings: &Settings, target: Target<'_>) -> Result<String, Failure> {
    let mut tried = Vec::new();
    let mut client = healthy_member(settings, &mut tried).await.map_err(interrupted)?;
    loop {
        let failure = match download_in_time(settings, &client, Wanted::Current, target).await {
            Err(DownloadError::Member(failure)) => failure,
            saved => return Ok(saved?),
        };
        eprintln!("That member failed: {}", printable(&failure.message));
        client = healthy_member(settings, &mut tried).await.map_err(|_| failure)?;
    }
}

/// A voter among the endpoints that has all committed writes and is not in `tried`, to which it is added. A follower is
/// preferred, to spare the leader.
async fn healthy_member(settings: &Settings, tried: &mut Vec<MemberId>) -> Result<Client, Failure> {
    let began = Instant::now();
    let mut settings = settings.clone();
    settings.command_timeout = settings.command_timeout.min(settings.dial_timeout.max(CHOICE_TIME_MAX));
    let mut prober = Prober::of_endpoints(&settings)?;
    loop {
        let roster = prober.round().await?;
        let untried =
            roster.healthy_voters().filter_map(|seen| Some((seen.id().filter(|id| !tried.contains(id))?, seen)));
        if let Some((id, chosen)) = untried.min_by_key(|(_, seen)| seen.leads()) {
            tried.push(id);
            let name = roster.name(id);
            eprintln!("Saving the snapshot of {name} at {}", chosen.shown_endpoint());
            return Ok(chosen.client.clone());
        }
        // An election may be under way.
        if began.elapsed() >= settings.command_timeout {
            return Err(with_own_copy_hint(failed(format!("no healthy member: {}", roster.troubles_of_endpoints()))));
        }
        tokio::time::sleep(probe::INTERVAL).await;
    }
}

fn interrupted(failure: Failure) -> Failure {
    Failure { exit_code: EXIT_INTERRUPTED, ..failure }
}

fn failed(text: impl Into<String>) -> Failure {
    Failure::new(EXIT_INTERRUPTED, text)
}

/// The text of an error of the stream. For these, clientv3 prints the whole gRPC status.
fn stream_text(error: &Error) -> String {
    match error.kind() {
        ErrorKind::Etcd(_) => status_text(error),
        _ => error_text(error),
    }
}

/// Why a download failed.
enum DownloadError {
    /// The member ended the stream with an error, so another member may succeed.
    Member(Failure),
    /// The file could not be written, the user was refused, the time ran out, or standard output has a part of the
    /// snapshot.
    Other(Failure),
}

impl DownloadError {
    fn of_stream(error: &Error, failure: Failure) -> Self {
        let is_member = error.kind() != ErrorKind::DeadlineExceeded && !session::is_refusal(error);
        if is_member { Self::Member(failure) } else { Self::Other(failure) }
    }
}

impl From<Failure> for DownloadError {
    fn from(failure: Failure) -> Self {
        Self::Other(failure)
    }
}

impl From<DownloadError> for Failure {
    fn from((DownloadError::Member(failure) | DownloadError::Other(failure)): DownloadError) -> Self {
        failure
    }
}

/// Like [`download`], within the command's timeout.
async fn download_in_time(
    settings: &Settings,
    client: &Client,
    wanted: Wanted,
    target: Target<'_>,
) -> Result<String, DownloadError> {
    let limit = settings.long_command_timeout();
    let saved = tokio::time::timeout(limit, download(settings, client, wanted, target, limit)).await;
    saved.unwrap_or_else(|_| Err(timed_out(failed("context deadline exceeded"), wanted).into()))
}

/// Downloads a snapshot to `target`. Returns its storage version.
async fn download(
    settings: &Settings,
    client: &Client,
    wanted: Wanted,
    target: Target<'_>,
    limit: Duration,
) -> Result<String, DownloadError> {
    let mut sink = Sink::open(target).map_err(failed)?;
    if !settings.has_command_timeout() {
        // The download has no timeout, so connecting needs its own.
        let connection = client.connection().with_timeout(settings.dial_timeout);
        connection.ready().await.map_err(|error| failure(EXIT_INTERRUPTED, &error))?;
    }
    let is_own_copy = wanted == Wanted::OwnCopy;
    let to_failure = |error: Error| {
        let failure = failure_saying(EXIT_INTERRUPTED, &error, stream_text(&error));
        let is_late = error.kind() == ErrorKind::DeadlineExceeded;
        DownloadError::of_stream(&error, if is_late { timed_out(failure, wanted) } else { failure })
    };
    let watchdog = Watchdog::new(settings, client, Work::Snapshot);
    let client = client.with_timeout(limit);
    let maintenance = client.maintenance();
    let begin = async { if is_own_copy { maintenance.own_copy().await } else { maintenance.snapshot().await } };
    let mut snapshot = watchdog.guard(begin).await.map_err(to_failure)?;
    let mut progress = Progress::new(units::size);
    let mut written: u64 = 0;
    loop {
        let chunk = watchdog.guard(snapshot.next()).await.map_err(|error| {
            let failure = failed(format!("could not write snapshot: {}", stream_text(&error)));
            if error.kind() == ErrorKind::DeadlineExceeded {
                DownloadError::Other(failure.with_detail(session::explanation(&error)))
            } else if target == Target::Output && written > 0 {
                DownloadError::Other(failure.with_detail("the output is incomplete: discard it"))
            } else {
                DownloadError::of_stream(&error, failure)
            }
        })?;
        let Some(chunk) = chunk else { break };
        sink.write(&chunk).await.map_err(failed)?;
        written += chunk.len() as u64;
        progress.set(written, written + snapshot.remaining_bytes().unwrap_or(0));
    }
    drop(progress);
    sink.finish().await.map_err(failed)?;
    Ok(snapshot.version().to_owned())
}

/// An opened [`Target`].
enum Sink<'a> {
    File(PartFile, &'a Path),
    /// Written by another thread, so that the connection stays alive while the reader is slow.
    Output(tokio::io::Stdout),
}

impl<'a> Sink<'a> {
    fn open(target: Target<'a>) -> Result<Self, String> {
        Ok(match target {
            Target::File(path) => Self::File(PartFile::create(path)?, path),
            Target::Output => Self::Output(tokio::io::stdout()),
        })
    }

    async fn write(&mut self, bytes: &[u8]) -> Result<(), String> {
        match self {
            Self::File(part, _) => part.file.write_all(bytes).map_err(|error| write_error(part.path.display(), &error)),
            Self::Output(output) => output.write_all(bytes).await.map_err(|error| write_error("/dev/stdout", &error)),
        }
    }

    async fn finish(self) -> Result<(), String> {
        match self {
            Self::File(part, target) => part.finish(target),
            Self::Output(mut output) => output.flush().await.map_err(|error| write_error("/dev/stdout", &error)),
        }
    }
}

fn write_error(path: impl std::fmt::Display, error: &std::io::Error) -> String {
    format!("could not write snapshot: write {path}: {}", golang::io_error_text(error))
}

/// The incomplete file. It is deleted when dropped, unless [`Self::finish`] succeeded.
struct PartFile {
    path: PathBuf,
    file: File,
    is_renamed: bool,
}

impl PartFile {
    fn create(target: &Path) -> Result<Self, String> {
        let mut path = target.to_owned();
        path.as_mut_os_string().push(".part");
        if path.symlink_metadata().is_ok() {
            // Nothing says whose file that is.
            path.as_mut_os_string().push(kvorum_disk::directory::INCOMPLETE_SUFFIX);
        }
        let file = OpenOptions::new().write(true).create(true).truncate(true).mode(FILE_MODE).open(&path);
        let file = file.map_err(|error| {
            let path = path.display();
            let error = golang::io_error_text(&error);
            format!("could not open {path} (open {path}: {error})")
        })?;
        Ok(Self { path, file, is_renamed: false })
    }

    /// Syncs the file, renames it to `target`, and syncs the folder.
    fn finish(mut self, target: &Path) -> Result<(), String> {
        let sync = self.file.sync_all();
        sync.map_err(|error| format!("could not fsync snapshot: {}", golang::io_error_text(&error)))?;
        let renamed = match target.is_dir() {
            // The error text of Go's rename.
            true => Err("file exists".to_owned()),
            false => std::fs::rename(&self.path, target).map_err(|error| golang::io_error_text(&error)),
        };
        renamed.map_err(|error| {
            let part = self.path.display();
            let target = target.display();
            format!("could not rename {part} to {target} (rename {part} {target}: {error})")
        })?;
        self.is_renamed = true;
        let sync = kvorum_disk::file::sync_name(&kvorum_disk::RealFileSystem, target);
        sync.map_err(|error| format!("could not fsync snapshot: {}", golang::io_error_text(&error.cause)))
    }
}

impl Drop for PartFile {
    fn drop(&mut self) {
        if !self.is_renamed {
            // An incomplete snapshot is useless.
            let _ = std::fs::remove_file(&self.path);
        }
    }
}
