//! Logging, in the line format of etcd's logger (zap): `level`, `ts`, `caller`, `msg`, then the fields. Code calls
//! `tracing::info!(member_id = 7, "ready to serve client requests")`, and our `tracing` subscriber writes the line.
//! Underscores in field names become dashes, as in etcd's fields.
//!
//! No warning or error can flood the log: repeats are omitted and counted ([`RepeatFilter`]). Each also
//! reaches `kvorumctl why`, unless it has the field `for_why = false` (`warnings`).
//!
//! On a terminal, lines are for people instead (`terminal`), unless `--log-format` is given or the program is named
//! `etcd`.
//!
//! Logging never waits for an output: each has a queue and a thread (`output`). A program calls [`flush`] before it
//! ends. Errors of an output are ignored, because there is nowhere to report them.

mod journal;
mod line;
mod output;
mod terminal;
mod warnings;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::fs::{File, OpenOptions};
use std::hash::{DefaultHasher, Hasher};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::panic::Location;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::{Instant, SystemTime};

use kvorum_base::calendar::utc_text;
use kvorum_base::repeats::RepeatFilter;
use tracing::field::{Field, Visit};
use tracing::subscriber::Interest;
use tracing::{Event, Metadata, Subscriber, span};

use crate::escapes::escape_controls;
use crate::limits::LOG_FLUSH_TIME_MAX;
use crate::rotating_file::{Clock, RotatingFile, Rotation};
use journal::Journal;
pub use line::Value;
use output::Output;
use terminal::Terminal;
pub use terminal::{Style, is_started_as_etcd};
use warnings::{OPT_OUT, WARNINGS};
pub use warnings::{recent_warnings, withdraw_warning};

/// Permissions of a new log file: others may read it, for example to ship logs, but never write, whatever the process's
/// umask. zap leaves that to the umask.
const FILE_MODE: u32 = 0o644;

/// zap's levels, lowest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    Debug,
    Info,
    Warn,
    Error,
    Panic,
    Fatal,
}

impl Level {
    /// Parses a value of `--log-level`.
    pub fn parse(text: &str) -> Option<Level> {
        Some(match text.to_ascii_lowercase().as_str() {
            "debug" => Level::Debug,
            "info" | "" => Level::Info,
            "warn" | "warning" => Level::Warn,
            "error" => Level::Error,
            "panic" | "dpanic" => Level::Panic,
            "fatal" => Level::Fatal,
            _ => return None,
        })
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Level::Debug => "debug",
            Level::Info => "info",
            Level::Warn => "warn",
            Level::Error => "error",
            Level::Panic => "panic",
            Level::Fatal => "fatal",
        }
    }

    fn of(level: &tracing::Level) -> Level {
        match *level {
            tracing::Level::ERROR => Level::Error,
            tracing::Level::WARN => Level::Warn,
            tracing::Level::INFO => Level::Info,
            _ => Level::Debug,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// Lines for people on a terminal, JSON everywhere else.
    Automatic,
    Json,
    Console,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogOutput {
    Stderr,
    Stdout,
    /// Lines are appended to this file, which is created if missing.
    File(PathBuf),
    /// systemd's journal
    Journal,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogConfig {
    pub level: Level,
    pub format: LogFormat,
    pub outputs: Vec<LogOutput>,
    /// Applies to files; `None`: they grow without limit.
    pub rotation: Option<Rotation>,
}

impl Default for LogConfig {
    fn default() -> LogConfig {
        LogConfig { level: Level::Info, format: LogFormat::Automatic, outputs: vec![LogOutput::Stderr], rotation: None }
    }
}

/// Whether the journal accepts lines. The error is that of a start with this output.
pub fn check_journal() -> Result<(), journal::NoJournal> {
    Journal::connect().map(drop)
}

/// Formats log lines and writes them to the outputs.
pub struct Logger {
    level: Level,
    format: LogFormat,
    sinks: Vec<Sink>,
    /// Also takes panics, and the lines that the journal refuses.
    stderr: Arc<Output>,
    clock: Clock,
}

enum Sink {
    Lines(Arc<Output>),
    Terminal(Terminal, Arc<Output>),
    Journal(Journal),
}

impl Sink {
    /// Standard output or standard error.
    fn standard(format: LogFormat, is_stdout: bool, output: Arc<Output>) -> Sink {
        match (format == LogFormat::Automatic).then_some(is_stdout).and_then(Terminal::find) {
            Some(terminal) => Sink::Terminal(terminal, output),
            None => Sink::Lines(output),
        }
    }
}

impl LogFormat {
    fn line<N: AsRef<str>>(
        self,
        level: Level,
        time: SystemTime,
        caller: &str,
        message: &str,
        fields: &[(N, Value)],
    ) -> String {
        match self {
            LogFormat::Json | LogFormat::Automatic => line::json(level, &utc_text(time), caller, message, fields),
            LogFormat::Console => line::console(level, &utc_text(time), caller, message, fields),
        }
    }
}

fn start_output(format: LogFormat, writer: impl Write + Send + 'static) -> Arc<Output> {
    Arc::new(Output::start(Box::new(writer), move |count| {
        let message = "dropped log lines because this output was blocked; check its reader or its disk";
        let caller = line::short_caller(file!(), line!());
        format.line(Level::Warn, SystemTime::now(), &caller, message, &[("dropped-lines", Value::Unsigned(count))])
    }))
}

static GLOBAL: OnceLock<Arc<Logger>> = OnceLock::new();

/// Opens the outputs and makes this the global logger of the process. Further calls have no effect. If the program that
/// embeds the member already has a `tracing` subscriber, that one is kept. The error is zap's text.
pub fn init(config: &LogConfig) -> Result<(), String> {
    let logger = Arc::new(Logger::open(config)?);
    if GLOBAL.set(Arc::clone(&logger)).is_ok() {
        let dispatch = tracing::Dispatch::new(Writer { logger, repeats: Default::default() });
        // An error means that the surrounding program has already set a subscriber, which is kept.
        if tracing::dispatcher::set_global_default(dispatch).is_err() {
            return Ok(());
        }
    }
    Ok(())
}

/// Logs a line whose fields are only known at run time, or whose level does not exist in `tracing`. Before [`init`] it
/// is written to standard error.
#[track_caller]
pub fn emit(level: Level, message: &str, fields: &[(&str, Value)]) {
    if level >= Level::Warn {
        WARNINGS.lock().record(Instant::now(), level, message, fields);
    }
    emit_to_log_only(level, message, fields);
}

/// Like [`emit`], for a line that `kvorumctl why` must not repeat.
#[track_caller]
pub fn emit_to_log_only(level: Level, message: &str, fields: &[(&str, Value)]) {
    let caller = Location::caller();
    match GLOBAL.get() {
        Some(logger) => logger.write(level, caller.file(), caller.line(), message, fields),
        None => Logger::to_stderr().write(level, caller.file(), caller.line(), message, fields),
    }
}

/// Waits until all lines are written, but not longer than two seconds.
pub fn flush() {
    let Some(logger) = GLOBAL.get() else { return };
    let deadline = Instant::now() + LOG_FLUSH_TIME_MAX;
    for sink in &logger.sinks {
        if let Sink::Lines(output) | Sink::Terminal(_, output) = sink {
            output.flush(deadline);
        }
    }
    logger.stderr.flush(deadline);
}

/// Like `eprintln!`, but after the lines that were logged before, and with the time limit of [`flush`].
pub fn print_error(text: &str) {
    let line = format!("{text}\n");
    match GLOBAL.get() {
        Some(logger) => logger.stderr.push(&line),
        None => Logger::to_stderr().stderr.push(&line),
    }
    flush();
}

/// Reports panics with [`print_error`]. Rust's own report waits for standard error before the thread unwinds, so a
/// blocked reader would keep a failed member from stopping.
pub fn report_panics() {
    std::panic::set_hook(Box::new(|panic| {
        let backtrace = Backtrace::capture();
        let stack = match backtrace.status() {
            BacktraceStatus::Captured => format!("stack backtrace:\n{backtrace}"),
            _ => "note: set RUST_BACKTRACE=1 for a backtrace".to_owned(),
        };
        // The message may quote a client's text.
        let panic = panic.to_string().split('\n').map(escape_controls).collect::<Vec<_>>().join("\n");
        crate::outlook::record_panic(&panic);
        print_error(&format!("thread '{}' {panic}\n{stack}", std::thread::current().name().unwrap_or("<unnamed>")));
    }));
}

/// Shows text to the person who started the program. Does nothing if the log is not on a terminal, or is for programs.
pub fn show(text: impl Fn(Style) -> String) {
    terminals().for_each(|(terminal, output)| output.push(&text(terminal.style)));
}

/// Whether [`show`] has an effect.
pub fn is_shown() -> bool {
    terminals().next().is_some()
}

fn terminals() -> impl Iterator<Item = (&'static Terminal, &'static Arc<Output>)> {
    GLOBAL.get().into_iter().flat_map(|logger| &logger.sinks).filter_map(|sink| match sink {
        Sink::Terminal(terminal, output) => Some((terminal, output)),
        _ => None,
    })
}

impl Logger {
    /// Opens all outputs. The error is zap's text.
    pub fn open(config: &LogConfig) -> Result<Logger, String> {
        let format = config.format;
        let stderr = start_output(format, io::stderr());
        let mut sinks = Vec::with_capacity(config.outputs.len());
        for output in &config.outputs {
            sinks.push(match (output, config.rotation) {
                (LogOutput::Stderr, _) => Sink::standard(format, false, Arc::clone(&stderr)),
                (LogOutput::Stdout, _) => Sink::standard(format, true, start_output(format, io::stdout())),
                (LogOutput::Journal, _) => Sink::Journal(Journal::connect().map_err(|error| error.to_string())?),
                (LogOutput::File(path), Some(rotation)) => {
                    let (file, opened) = RotatingFile::open(path, rotation, SystemTime::now);
                    if let Err(error) = opened {
                        report_unwritable(path, &error);
                    }
                    Sink::Lines(start_output(format, file))
                }
                (LogOutput::File(path), None) => {
                    let opened: io::Result<File> =
                        OpenOptions::new().append(true).create(true).mode(FILE_MODE).open(path);
                    let file = opened.map_err(|error| {
                        let path = path.display().to_string();
                        format!("open sink {}: open {path}: {}", kvorum_base::golang::quote(&path), go_text(&error))
                    })?;
                    Sink::Lines(start_output(format, file))
                }
            });
        }
        Ok(Logger { level: config.level, format, sinks, stderr, clock: SystemTime::now })
    }

    /// A logger that writes to any writer, with any clock.
    pub fn to_writer(level: Level, format: LogFormat, writer: Box<dyn Write + Send>, clock: Clock) -> Logger {
        let output = start_output(format, writer);
        Logger { level, format, sinks: vec![Sink::Lines(Arc::clone(&output))], stderr: output, clock }
    }

    fn to_stderr() -> Logger {
        let format = LogFormat::Automatic;
        let stderr = start_output(format, io::stderr());
        let sinks = vec![Sink::standard(format, false, Arc::clone(&stderr))];
        Logger { level: Level::Info, format, sinks, stderr, clock: SystemTime::now }
    }

    /// Writes one line, unless its level is too low.
    pub fn write<N: AsRef<str>>(&self, level: Level, file: &str, line: u32, message: &str, fields: &[(N, Value)]) {
        if level < self.level {
            return;
        }
        let caller = line::short_caller(file, line);
        let now = (self.clock)();
        let text = self.format.line(level, now, &caller, message, fields);
        for sink in &self.sinks {
            match sink {
                Sink::Lines(output) => output.push(&text),
                Sink::Terminal(terminal, output) => {
                    if let Some(text) = terminal.line(self.level, level, now, message, fields) {
                        output.push(&text);
                    }
                }
                Sink::Journal(journal) => {
                    journal.send(level, &caller, &text).unwrap_or_else(|_| self.stderr.push(&text))
                }
            }
        }
    }

    /// A `tracing` subscriber that writes to this logger.
    pub fn into_subscriber(self) -> impl Subscriber + Send + Sync {
        Writer { logger: Arc::new(self), repeats: Default::default() }
    }

    /// Whether an event is logged, or recorded for the diagnosis. Libraries log every frame at debug level, so only
    /// their warnings and errors count.
    fn is_enabled(&self, metadata: &Metadata<'_>) -> bool {
        let level = Level::of(metadata.level());
        let own = metadata.target().starts_with("kvorum");
        let traced = *metadata.level() == tracing::Level::TRACE;
        metadata.is_event() && !traced && (level >= Level::Warn || (own && level >= self.level))
    }
}

/// Says on standard error that a rotated log file cannot be written. As in etcd, the member starts all the same.
fn report_unwritable(path: &Path, error: &io::Error) {
    let fields = [("path", Value::Text(path.display().to_string())), ("error", Value::Text(go_text(error)))];
    let message = "cannot write the log file; trying again with every line";
    Logger::to_stderr().write(Level::Error, file!(), line!(), message, &fields);
}

/// The texts of common errors as in Go.
fn go_text(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::NotFound => "no such file or directory".to_owned(),
        io::ErrorKind::PermissionDenied => "permission denied".to_owned(),
        io::ErrorKind::IsADirectory => "is a directory".to_owned(),
        _ => error.to_string(),
    }
}

/// The `tracing` subscriber. Spans are ignored: every line has all its fields.
struct Writer {
    logger: Arc<Logger>,
    repeats: parking_lot::Mutex<RepeatFilter>,
}

/// The field that counts omitted lines. A warning that sets it has a limit of its own.
const REPEATED: &str = "repeated";

impl Subscriber for Writer {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        if self.logger.is_enabled(metadata) { Interest::always() } else { Interest::never() }
    }

    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        self.logger.is_enabled(metadata)
    }

    fn max_level_hint(&self) -> Option<tracing::level_filters::LevelFilter> {
        use tracing::level_filters::LevelFilter;
        Some(match self.logger.level {
            Level::Debug => LevelFilter::DEBUG,
            Level::Info => LevelFilter::INFO,
            Level::Warn | Level::Error | Level::Panic | Level::Fatal => LevelFilter::WARN,
        })
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}

    fn event(&self, event: &Event<'_>) {
        let mut collected = Collected::default();
        event.record(&mut collected);
        let metadata = event.metadata();
        let file = metadata.file().unwrap_or(metadata.target());
        let level = Level::of(metadata.level());
        let line = metadata.line().unwrap_or(0);
        if level >= Level::Warn && metadata.fields().field(OPT_OUT).is_none() {
            WARNINGS.lock().record(Instant::now(), level, &collected.message, &collected.fields);
        }

        if level == Level::Info {
            self.repeats.lock().forget_lines();
        }
        if level >= Level::Warn && metadata.fields().field(REPEATED).is_none() {
            let hash = collected.hash();
            let Some(repeated) = self.repeats.lock().admit((file, line), hash, Instant::now()) else { return };
            collected.fields.extend(repeated.map(|count| (REPEATED.to_owned(), Value::Unsigned(count))));
        }
        self.logger.write(level, file, line, &collected.message, &collected.fields);
    }
}

#[derive(Default)]
struct Collected {
    message: String,
    fields: Vec<(String, Value)>,
}

impl Collected {
    fn hash(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        hasher.write(format!("{}{:?}", self.message, self.fields).as_bytes());
        hasher.finish()
    }

    fn push(&mut self, field: &Field, value: Value) {
        self.fields.push((field.name().replace('_', "-"), value));
    }
}

impl Visit for Collected {
    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        let text = format!("{value:?}");
        if field.name() == "message" {
            self.message = text;
            return;
        }
        // `tracing` has no lists. As zap does, log those of texts as such.
        let list = text.starts_with('[').then(|| serde_json::from_str(&text).ok()).flatten();
        self.push(field, list.map_or(Value::Text(text), Value::List));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        match field.name() {
            "message" => value.clone_into(&mut self.message),
            _ => self.push(field, Value::text(value)),
        }
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.push(field, Value::Signed(value));
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.push(field, Value::Unsigned(value));
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        if field.name() != OPT_OUT {
            self.push(field, Value::Bool(value));
        }
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.push(field, Value::Float(value));
    }

    fn record_error(&mut self, field: &Field, value: &(dyn std::error::Error + 'static)) {
        self.push(field, Value::Text(value.to_string()));
    }
}

#[cfg(test)]
mod tests;
