//! The audit file (`--audit-log`): one line for each entry of the log that this member applied, in order and without
//! gaps, with who requested it and what it changed. It never contains values or secrets.
//!
//! Lines are durable before the store's backend commits their entries. After a crash the member applies later entries
//! again, and adds only the lines that the file does not have yet ([`continuation`]). Entries that the member never
//! applied, because it received a database, and lines that could not be written are announced by a line of their own.

mod continuation;
mod describe;
mod line;
mod lookup;
mod requester;

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime};

use kvorum_api::{EtcdError, LogEntry, LogIndex, MemberId, Term, raftpb};
use kvorum_base::calendar::utc_text;
use kvorum_base::repeats::{RepeatLimit, RepeatLimits};
use kvorum_disk::file::sync_written;
use kvorum_disk::{FileSystem, RealFileSystem};
use kvorum_replica::Machine;
use kvorum_store::{EventBatch, Membership, Reader};
use parking_lot::Mutex;

use crate::limits::{AUDIT_UNWRITTEN_BYTES_MAX, AUDIT_WRITE_BYTES, AUDITED_DENIALS_PER_MINUTE_MAX};
use crate::metrics::Metrics;
use crate::rotating_file::{RotatingFile, Rotation};
use continuation::Last;
use describe::{Content, write_changes};
use line::Object;
pub use lookup::find as find_change;
pub use requester::{Requester, Requesters};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditConfig {
    pub path: PathBuf,
    pub rotation: Rotation,
    /// While the file cannot be written, this member refuses writes of its clients. Otherwise lines are lost.
    pub refuse_writes: bool,
    pub unsafe_no_fsync: bool,
}

/// What a restarted member still has in its log.
pub struct RecoveredLog<'a> {
    /// Entries up to this one are applied again, or later than their clients were answered.
    pub last_index: LogIndex,
    pub term_of: &'a dyn Fn(LogIndex) -> Option<Term>,
}

pub struct Audit {
    config: AuditConfig,
    reader: Reader,
    metrics: Arc<Metrics>,
    /// The last entry that was in the log when the member started.
    replayed_until: LogIndex,
    pub requesters: Requesters,
    /// Held during disk calls, and locked before `file`. Connection threads never take it.
    output: Mutex<AuditOutput>,
    file: Mutex<AuditFile>,
    is_failing: AtomicBool,
    denials: RepeatLimits,
}

struct AuditOutput {
    file: RotatingFile,
    unsynced: Unsynced,
}

/// The end of the file: the lines that are not written yet.
struct AuditFile {
    lines: Vec<u8>,
    /// The last entry that has a line. After a restart it may be later than `applied`.
    recorded: Last,
    applied: Last,
    /// The store's revision after the last applied entry.
    revision: i64,
    /// Why there are no lines for the entries between `recorded` and `applied`.
    gap_reason: &'static str,
    recent: Recent,
}

/// What the lines of many entries have in common. Looking it up for each would cost more than the rest of the line.
struct Recent {
    until: Instant,
    time: String,
    members: Arc<Membership>,
}

/// How much earlier than its entry the time in a line may be.
const TIME_PRECISION: Duration = Duration::from_millis(1);

/// What must be synced before the lines are durable.
#[derive(Default)]
struct Unsynced {
    files: Vec<Arc<File>>,
    /// The last file that was written. Another one has a name that is not durable yet.
    last: Option<Arc<File>>,
    has_new_name: bool,
}

const BEFORE_START: &str =
    "before its start, the member ran without this audit file, could not write it, or received a database";
const RECEIVED: &str = "the member received a database that contains these entries";
const UNWRITABLE: &str = "the audit file could not be written";

impl Audit {
    pub fn path(&self) -> &Path {
        &self.config.path
    }

    /// Opens the file, which must belong to this member. If it cannot be written, the member starts all the same.
    pub fn open(config: AuditConfig, reader: Reader, metrics: Arc<Metrics>, log: &RecoveredLog<'_>) -> Self {
        let path = config.path.display();
        let index = reader.applied_index();
        let applied = Last { index, term: (log.term_of)(index).unwrap_or_default() };
        let found = continuation::find(&config.path, index).unwrap_or_else(|error| {
            tracing::error!(path = %path, error = %error, "cannot read the end of the audit file");
            None
        });
        let is_own = |last: &Last| last.index <= index || (log.term_of)(last.index) == Some(last.term);
        if found.is_some_and(|last| !is_own(&last)) {
            tracing::warn!(
                path = %path,
                "the audit file does not match this member's data; its new lines begin after the line \"Start\""
            );
        }
        // An error is reported when the first line is written.
        let (file, _) = RotatingFile::open(&config.path, config.rotation, SystemTime::now);
        let output = Mutex::new(AuditOutput { file, unsynced: Unsynced::default() });
        let file = AuditFile {
            lines: Vec::new(),
            recorded: found.filter(is_own).unwrap_or(applied),
            applied,
            revision: reader.revision(),
            gap_reason: BEFORE_START,
            recent: Recent::look_up(&reader),
        };
        Self {
            config,
            reader,
            metrics,
            replayed_until: log.last_index,
            requesters: Requesters::default(),
            output,
            file: Mutex::new(file),
            is_failing: AtomicBool::new(false),
            denials: RepeatLimits::per_minute(AUDITED_DENIALS_PER_MINUTE_MAX),
        }
    }

    /// Writes the line that says whose file this is.
    pub fn start(&self, member_id: MemberId, cluster_id: u64) {
        self.file.lock().write_line(|file, line| {
            line.number("after_index", file.recorded.index.0);
            line.number("term", file.recorded.term.0);
            line.text("method", "Start");
            line.id("member", member_id.0);
            line.id("cluster", cluster_id);
        });
        self.save();
    }

    pub fn refuses_writes(&self) -> bool {
        self.config.refuse_writes && self.is_failing.load(Ordering::Relaxed)
    }

    /// The error for a client's write, if it must be refused because it could not be recorded.
    pub fn refusal(&self) -> Option<EtcdError> {
        if !self.refuses_writes() {
            return None;
        }
        self.metrics.audit_refused_writes_total.increment();
        Some(EtcdError::AuditUnwritable)
    }

    /// Records the entry that `machine` has applied `now`. `events` may also contain those of earlier entries.
    pub fn record<W>(&self, machine: &Machine<W>, entry: &LogEntry, events: &[EventBatch], now: Instant) {
        let mut file = self.file.lock();
        if now > file.recent.until || entry.kind != raftpb::EntryType::EntryNormal {
            file.recent = Recent::look_up(&self.reader);
        }
        let changes = events.last().filter(|changes| changes.revision > file.revision);
        if entry.index > file.applied.index + 1 {
            file.applied = Last { index: entry.index - 1, term: entry.term };
            file.revision = changes.map_or_else(|| self.reader.revision(), |changes| changes.revision - 1);
            file.gap_reason = RECEIVED;
        }
        let is_recorded = entry.index <= file.recorded.index;
        if !is_recorded && file.lines.len() < AUDIT_UNWRITTEN_BYTES_MAX {
            file.announce_gap();
            let kind = machine.last_request().map(|(kind, _)| kind);
            let content = Content::of(entry, kind, changes.map_or(0, |changes| changes.events.len()));
            self.write_entry(&mut file, entry, &content, changes, machine.last_refusal());
            file.recorded = Last { index: entry.index, term: entry.term };
        } else if !is_recorded {
            file.gap_reason = UNWRITABLE;
            self.metrics.audit_lines_lost_total.increment();
        }
        file.applied = Last { index: entry.index, term: entry.term };
        file.revision = changes.map_or(file.revision, |changes| changes.revision);
        if file.lines.len() >= AUDIT_WRITE_BYTES && !self.is_failing.load(Ordering::Relaxed) {
            drop(file);
            let written = self.write_out(&mut self.output.lock());
            self.report(written);
        }
    }

    /// Records a call that was refused because of who made it. A flood of them leaves a count, and hides nothing that
    /// other addresses or users did.
    pub fn record_denial(&self, method: &str, request: &str, requester: &Requester, error: EtcdError) {
        // Anybody can name any user in a login.
        let user = requester.user.as_deref().filter(|_| error == EtcdError::PermissionDenied);
        let cause = format!("{:?} {user:?} {error}", requester.client.map(|client| client.ip()));
        self.denials.report(&cause, |repeated| {
            let mut file = self.file.lock();
            if file.lines.len() >= AUDIT_UNWRITTEN_BYTES_MAX {
                return;
            }
            file.write_line(|file, line| {
                line.number("after_index", file.recorded.index.0);
                line.number("term", file.recorded.term.0);
                line.text("method", method.rsplit('/').next().unwrap_or_default());
                requester.write(line);
                if !request.is_empty() {
                    line.bytes("request", request.as_bytes());
                }
                line.text("error", error.text());
                if let Some(repeated) = repeated {
                    line.number("repeated", repeated);
                }
            });
        });
    }

    fn write_entry(
        &self,
        file: &mut AuditFile,
        entry: &LogEntry,
        content: &Content,
        changes: Option<&EventBatch>,
        refusal: Option<EtcdError>,
    ) {
        let mut requester = self.requesters.take(content.request_id()).unwrap_or_default();
        if !content.user().is_empty() {
            requester.user = Some(content.user().into());
        }
        file.write_recent_line(|file, line| {
            line.number("index", entry.index.0);
            line.number("term", entry.term.0);
            if let Some(changes) = changes {
                line.number("revision", changes.revision);
            }
            line.word("method", content.method());
            requester.write(line);
            if let Some(member) = file.recent.member_of(content.request_id()) {
                line.id("member", member);
            }
            content.write(line);
            if let Some(changes) = changes {
                write_changes(changes, line);
            }
            if let Some(refusal) = refusal {
                line.text("error", refusal.text());
            }
            if entry.index <= self.replayed_until {
                line.flag("replayed", true);
            }
        });
    }

    /// Makes all lines durable. Called before the backend commits the entries that they are about.
    pub fn save(&self) {
        let mut output = self.output.lock();
        let mut written = self.write_out(&mut output);
        if written.is_ok() && self.file.lock().announce_gap() {
            written = self.write_out(&mut output);
        }
        let files = std::mem::take(&mut output.unsynced.files);
        let has_new_name = std::mem::take(&mut output.unsynced.has_new_name);
        drop(output);
        let synced = if self.config.unsafe_no_fsync { Ok(()) } else { sync(&self.config.path, &files, has_new_name) };
        self.report(written.and(synced));
    }

    /// Writes the lines to the file: all of them, or none if there is an error. More can be added meanwhile.
    fn write_out(&self, output: &mut AuditOutput) -> io::Result<()> {
        let lines = self.file.lock().lines.clone();
        if lines.is_empty() {
            return Ok(());
        }
        output.file.reopen_if_gone();
        output.file.write_all(&lines)?;
        output.unsynced.record(output.file.current());
        let unwritten = &mut self.file.lock().lines;
        unwritten.drain(..lines.len());
        unwritten.shrink_to(2 * AUDIT_WRITE_BYTES);
        Ok(())
    }

    /// Logs when the file cannot be written, and when it can be written again.
    fn report(&self, written: io::Result<()>) {
        static LIMIT: RepeatLimit = RepeatLimit::per_minute(10);
        self.metrics.audit_failing.set(i64::from(written.is_err()));
        if self.is_failing.swap(written.is_err(), Ordering::Relaxed) == written.is_err() {
            return;
        }
        let path = self.config.path.display();
        let lost_lines = self.metrics.audit_lines_lost_total.value();
        let refused_writes = self.metrics.audit_refused_writes_total.value();
        LIMIT.report(|repeated| match written {
            Ok(()) => tracing::warn!(
                for_why = false,
                path = %path,
                lost_lines,
                refused_writes,
                repeated,
                "the audit file can be written again"
            ),
            Err(error) => {
                let effect = match self.config.refuse_writes {
                    true => "this member refuses writes until the file can be written",
                    false => "writes continue; if this lasts, lines are lost",
                };
                tracing::error!(for_why = false, path = %path, error = %error, effect, repeated,
                    "cannot write the audit file");
            }
        });
    }
}

impl AuditFile {
    fn write_line(&mut self, write: impl FnOnce(&Self, &mut Object<'_>)) {
        self.recent.time = utc_text(SystemTime::now());
        self.write_recent_line(write);
    }

    /// Writes a line with the time of the previous one.
    fn write_recent_line(&mut self, write: impl FnOnce(&Self, &mut Object<'_>)) {
        let mut lines = std::mem::take(&mut self.lines);
        let mut line = Object::begin(&mut lines);
        line.word("time", &self.recent.time);
        write(self, &mut line);
        line.end();
        lines.push(b'\n');
        self.lines = lines;
    }

    /// Adds a line about the applied entries that have none. Returns false if there are no such entries.
    fn announce_gap(&mut self) -> bool {
        if self.applied.index <= self.recorded.index {
            return false;
        }
        self.write_line(|file, line| {
            line.number("first_index", file.recorded.index.0 + 1);
            line.number("last_index", file.applied.index.0);
            line.number("term", file.applied.term.0);
            line.number("last_revision", file.revision);
            line.text("method", "Missing");
            line.text("reason", file.gap_reason);
        });
        self.recorded = self.applied;
        true
    }
}

impl Recent {
    fn look_up(reader: &Reader) -> Self {
        Self { until: Instant::now() + TIME_PRECISION, time: utc_text(SystemTime::now()), members: reader.members() }
    }

    /// The member that received a request: the id begins with the last two bytes of the member's.
    fn member_of(&self, request_id: u64) -> Option<u64> {
        self.members
            .members
            .keys()
            .map(|id| id.0)
            .find(|member| request_id != 0 && member << 48 == request_id >> 48 << 48)
    }
}

impl Unsynced {
    fn record(&mut self, written: Option<Arc<File>>) {
        let is_same =
            |one: Option<&Arc<File>>| one.zip(written.as_ref()).is_some_and(|(one, other)| Arc::ptr_eq(one, other));
        self.has_new_name |= !is_same(self.last.as_ref());
        if !is_same(self.files.last()) {
            self.files.extend(written.clone());
        }
        self.last = written;
    }
}

fn sync(path: &Path, files: &[Arc<File>], has_new_name: bool) -> io::Result<()> {
    for file in files {
        // Devices cannot be synced.
        if file.metadata()?.is_file() {
            sync_written(file)?;
        }
    }
    match path.parent() {
        Some(folder) if has_new_name => RealFileSystem.sync_directory(folder),
        _ => Ok(()),
    }
}
