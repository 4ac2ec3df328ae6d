//! Settings that guard access or data, and are not in effect as they were meant. [`guards`] is the table of these
//! settings, [`flaws`] recognizes values that nobody can have meant, and [`review`](super::review) finds the
//! misconfigurations.
//!
//! This module has their only wording: the log, `kvorum --check` and `kvorumctl why` all show it. No wording quotes the
//! value of a setting, which may be a secret.

pub(super) mod flaws;
pub(super) mod guards;

use std::fmt;

use kvorum_api::{Cause, kvorumpb};
use kvorum_base::golang::quote;
use kvorum_telemetry::log::{Level, Value};

use self::flaws::Flaw;
use super::file_names::place_of;
use super::flags::{self, Flag};
use super::variable_names::variable_of;
use super::{ConfigError, Notice, error};

/// The field that marks a log line as a misconfiguration.
const CAUSE: &str = "cause";

/// A setting that guards access or data, and is not in effect as it was meant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Misconfiguration {
    /// The name of the flag that was meant.
    pub(super) flag: &'static str,
    pub(super) source: Source,
    pub(super) reason: Reason,
    /// The member would lack a protection that the setting asks for, and must not run without it.
    pub(super) stops_start: bool,
}

/// Where a setting was given.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// On the command line, or it does not matter where.
    Flag,
    Variable(String),
    File {
        name: String,
        line: usize,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Reason {
    /// The name is misspelled, has the wrong prefix, or is in the wrong section.
    WrongName,
    /// One of etcd's flags was given beside a configuration file.
    BesideFile,
    Repeated,
    OverriddenByFlag,
    OverriddenByFile,
    InLaterDocument,
    /// The flag with this name had no value, and took the next argument as its value.
    TakenAsValueOf(&'static str),
    /// A switch was followed by `true` or `false` as an argument of its own.
    SeparateValue,
    Empty,
    /// The setting adjusts the flag with this name, which is missing.
    Needs(&'static str),
    /// Simple tokens and JSON Web Tokens each have a setting for their lifetime, and the wrong one was given.
    LifetimeOfOtherTokens,
    /// The value is in effect as it is written.
    Flawed(Flaw),
    /// The member runs without an archive, rather than with one in the wrong place.
    ArchiveOff(Flaw),
    /// None of the URLs of the flag with this name has TLS.
    NoTls(&'static str),
    /// A port that other machines can reach has no TLS, although others demand certificates.
    OpenPort(String),
}

impl Misconfiguration {
    pub(super) fn of(flag: &'static str, reason: Reason) -> Self {
        Self { flag, source: Source::Flag, reason, stops_start: false }
    }

    /// Fails if the member must not start with this misconfiguration.
    pub(super) fn check(&self) -> Result<(), ConfigError> {
        if !self.stops_start {
            return Ok(());
        }
        error(format!("{}. The member does not start without this protection: {}", self.problem(), self.remedy()))
    }

    /// Whether the member has no archive, because the value of `--archive` names no usable place.
    pub fn turns_archive_off(&self) -> bool {
        matches!(self.reason, Reason::ArchiveOff(_))
    }

    /// What is wrong, and what to write instead, for the member's report.
    pub fn to_message(&self) -> kvorumpb::Misconfiguration {
        kvorumpb::Misconfiguration { problem: self.problem(), remedy: self.remedy() }
    }

    pub(super) fn to_notice(&self) -> Notice {
        let mut fields =
            vec![("hint", Value::Text(self.remedy())), (CAUSE, Value::text(Cause::Misconfiguration.name()))];
        if let Source::Variable(name) = &self.source {
            fields.insert(0, ("environment-variable", Value::text(name)));
        }
        Notice { level: Level::Warn, message: self.problem(), fields }
    }

    fn problem(&self) -> String {
        let flag = self.flag;
        let given = Given(self);
        match &self.reason {
            Reason::WrongName if self.source == Source::Flag => {
                format!("--config is ignored: it does not set --{flag}")
            }
            Reason::WrongName => format!("{given} is ignored: it does not set --{flag}"),
            Reason::BesideFile => format!("{given} is ignored beside a configuration file, as in etcd"),
            Reason::Repeated if self.source == Source::Flag => {
                format!("{given} is given twice, and only the last value counts")
            }
            Reason::Repeated => format!("{given} is ignored, because the file has this name or its section twice"),
            Reason::OverriddenByFlag if self.source == Source::Variable(variable_of(flag)) => {
                format!("{given} is overridden by --{flag}")
            }
            Reason::OverriddenByFlag => format!("{given} is overridden by --{flag} or {}", variable_of(flag)),
            Reason::OverriddenByFile => format!("{given} is overridden by {flag} in the configuration file"),
            Reason::InLaterDocument => format!("{given} is ignored, because only the first YAML document is read"),
            Reason::TakenAsValueOf(other) => format!("{given} is not set: it was taken as the value of --{other}"),
            Reason::SeparateValue => format!("{given} takes no value after a space"),
            Reason::Empty => format!("{given} is empty, so it protects nothing"),
            Reason::Needs(other) => format!("{given} has no effect without --{other}"),
            Reason::LifetimeOfOtherTokens => format!("{given} does not set the lifetime of this kind of token"),
            Reason::Flawed(flaw) => format!("the value of {given} {}", flaw_wording(*flaw).0),
            Reason::ArchiveOff(flaw) => format!("nothing is archived: the value of {given} {}", flaw_wording(*flaw).0),
            Reason::NoTls(_) => format!("{given} has no effect on incoming connections: no port has TLS"),
            Reason::OpenPort(address) => format!("{given} does not protect {address}, which has no TLS"),
        }
    }

    fn remedy(&self) -> String {
        let has_path = flags::find(self.flag).is_some_and(Flag::is_created_path);
        let has_data = [flags::DATA_DIR.name, flags::WAL_DIR.name].contains(&self.flag);
        let mut remedy = self.correction();
        if has_data || (has_path && matches!(self.reason, Reason::Flawed(_))) {
            remedy += ". If the path changes, stop the member first, and move what it has written to the new place";
        }
        if self.flag == flags::ROOT_PASSWORD_FILE.name && self.reason == Reason::WrongName {
            remedy += ". That setting names a file with the password, and needs --require-auth";
        }
        if let Reason::Flawed(flaw) | Reason::ArchiveOff(flaw) = self.reason
            && has_path
            && !flaw.is_invisible()
        {
            remedy += ". If you mean this very name, begin the path with ./ or /./";
        }
        remedy
    }

    fn correction(&self) -> String {
        let flag = self.flag;
        let in_file = || match place_of(flag) {
            Some(place) => format!("write {place} of the configuration file"),
            None => format!("give --{flag} on the command line"),
        };
        match (&self.reason, &self.source) {
            (Reason::WrongName, Source::Flag) => format!("write --{flag}"),
            (Reason::WrongName, Source::Variable(_)) => {
                format!("rename it to {}, or unset it if it belongs to another program", variable_of(flag))
            }
            (Reason::WrongName, Source::File { .. }) => in_file(),
            (Reason::BesideFile, _) => format!("{}, or remove {}", in_file(), Given(self)),
            (Reason::Repeated, _) => "give it once; a list has all its values in one place".to_owned(),
            (Reason::OverriddenByFlag | Reason::OverriddenByFile, _) => "remove the one that is wrong".to_owned(),
            (Reason::InLaterDocument, _) => "remove the line with --- above it".to_owned(),
            (Reason::TakenAsValueOf(other), _) => {
                format!("give --{other} its value, and --{flag} as an argument of its own")
            }
            (Reason::SeparateValue, _) => format!("write --{flag}=true or --{flag}=false"),
            (Reason::Empty, Source::Variable(name)) if *name != variable_of(flag) => {
                format!("remove it, or set {} instead", variable_of(flag))
            }
            (Reason::Empty, _) => "give it a value, or remove it".to_owned(),
            (Reason::LifetimeOfOtherTokens, _) => {
                "write --auth-token-ttl=SECONDS for simple tokens, and ttl=DURATION in --auth-token for jwt".to_owned()
            }
            (Reason::Needs(other), _) => format!("give --{other} too, or remove --{flag}"),
            (Reason::Flawed(Flaw::Remote) | Reason::ArchiveOff(Flaw::Remote), _) if flag == flags::ARCHIVE.name => {
                "give a mounted path, or a bucket such as s3://BUCKET/PREFIX".to_owned()
            }
            (Reason::Flawed(flaw) | Reason::ArchiveOff(flaw), _) => flaw_wording(*flaw).1.to_owned(),
            (Reason::NoTls(urls), _) => format!("write https:// in --{urls} and in the advertised URLs"),
            (Reason::OpenPort(address), _) => format!("write https://{address}, or let that URL listen on localhost"),
        }
    }
}

impl Notice {
    /// Whether the line describes a [`Misconfiguration`], which a running member reports to `kvorumctl why` by itself.
    #[doc(hidden)]
    pub fn is_misconfiguration(&self) -> bool {
        self.fields.iter().any(|(name, _)| *name == CAUSE)
    }
}

/// What is wrong with a value, and how to correct it.
fn flaw_wording(flaw: Flaw) -> (&'static str, &'static str) {
    match flaw {
        Flaw::WhiteSpace => (
            "has white space at an end, or a control character",
            "remove it; an environment file must have Unix line ends",
        ),
        Flaw::ByteOrderMark => ("has a byte order mark", "save the file that sets it without that mark"),
        Flaw::Negative => ("is negative, which means never", "write a positive time, or 0 for never"),
        Flaw::Quotes => ("has a quote, which is part of the name", "remove the quotes"),
        Flaw::Variable => ("has a variable, and no shell has expanded it", "write the variable's value instead"),
        Flaw::Home => ("begins with ~, and no shell has expanded it", "write the absolute path"),
        Flaw::Remote => ("looks like a place on another machine, but is a local path", "give a mounted path"),
        Flaw::Stream => ("is a name in the working directory, not a stream", "give a path"),
        Flaw::Switch => ("is a name in the working directory, not a switch", "give a path, or remove the setting"),
        Flaw::Comment => ("has a comment, which is part of the name", "put the comment on a line of its own"),
        Flaw::List => ("is one location: the flag takes no list", "give one location"),
    }
}

/// Names a setting as the operator has written it.
struct Given<'a>(&'a Misconfiguration);

impl fmt::Display for Given<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Quotes and escapes make a stray space or a byte order mark visible.
        let is_plain = |name: &str| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte));
        let shown = |name: &str| if is_plain(name) { name.to_owned() } else { quote(name) };
        match &self.0.source {
            Source::Flag => write!(formatter, "--{}", self.0.flag),
            Source::Variable(name) => formatter.write_str(&shown(name)),
            Source::File { name, line } => {
                write!(formatter, "{} in line {line} of the configuration file", shown(name))
            }
        }
    }
}
