//! Flags of command lines, as etcd's tools accept them: `--flag=value` and `--flag value`, `-f value`, `-fvalue`, and
//! `--` before operands that begin with a dash. Which flags there are is defined elsewhere.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::golang::{self, NumberError};

/// Every command has this flag.
pub const HELP: Flag = Flag::switch("help", "show this help").short('h');

/// A flag of a command and of all its subcommands.
#[derive(Clone, Copy, Debug)]
pub struct Flag {
    /// Without the dashes.
    pub name: &'static str,
    pub short: Option<char>,
    /// The type of its value, as the help shows it: `string`, `strings`, `int`, `uint` or `duration`. The last three
    /// are validated when the command line is parsed. `None` for a boolean flag.
    pub value: Option<&'static str>,
    pub default: &'static str,
    pub about: &'static str,
}

impl Flag {
    /// A boolean flag, false by default.
    #[must_use]
    pub const fn switch(name: &'static str, about: &'static str) -> Self {
        Self { name, short: None, value: None, default: "", about }
    }

    /// A string flag, empty by default.
    #[must_use]
    pub const fn text(name: &'static str, about: &'static str) -> Self {
        Self { name, short: None, value: Some("string"), default: "", about }
    }

    /// A list of strings, separated by commas. A repetition of the flag adds to the list.
    #[must_use]
    pub const fn list(name: &'static str, about: &'static str) -> Self {
        Self { name, short: None, value: Some("strings"), default: "", about }
    }

    /// An integer flag, 0 by default.
    #[must_use]
    pub const fn number(name: &'static str, about: &'static str) -> Self {
        Self { name, short: None, value: Some("int"), default: "", about }
    }

    /// An unsigned integer flag, 0 by default.
    #[must_use]
    pub const fn count(name: &'static str, about: &'static str) -> Self {
        Self { name, short: None, value: Some("uint"), default: "", about }
    }

    /// A duration flag, 0 by default.
    #[must_use]
    pub const fn duration(name: &'static str, about: &'static str) -> Self {
        Self { name, short: None, value: Some("duration"), default: "", about }
    }

    /// Adds a one-letter name.
    #[must_use]
    pub const fn short(mut self, letter: char) -> Self {
        self.short = Some(letter);
        self
    }

    /// Sets the default value, which the help shows.
    #[must_use]
    pub const fn or(mut self, default: &'static str) -> Self {
        self.default = default;
        self
    }

    /// Validates a value. Returns it as [`Parsed`] stores it.
    fn check(&self, value: &str) -> Result<String, InvalidValue> {
        match self.value {
            None => golang::parse_bool(value).map(|value| value.to_string()).map_err(InvalidValue::Number),
            Some("int") => golang::parse_int(value, 0).map(|value| value.to_string()).map_err(InvalidValue::Number),
            Some("uint") => golang::parse_uint(value, 0).map(|value| value.to_string()).map_err(InvalidValue::Number),
            Some("duration") => golang::parse_duration(value).map(|_| value.to_owned()).map_err(InvalidValue::Duration),
            Some(_) => Ok(value.to_owned()),
        }
    }
}

/// One argument of a command line. Keys and values may be arbitrary bytes; everything else is text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Word {
    bytes: Vec<u8>,
    /// The bytes as text, with U+FFFD in place of invalid UTF-8.
    text: String,
}

impl From<Vec<u8>> for Word {
    fn from(bytes: Vec<u8>) -> Self {
        let text = String::from_utf8_lossy(&bytes).into_owned();
        Self { bytes, text }
    }
}

impl From<&str> for Word {
    fn from(text: &str) -> Self {
        Self { bytes: text.as_bytes().to_vec(), text: text.to_owned() }
    }
}

impl std::ops::Deref for Word {
    type Target = str;

    fn deref(&self) -> &str {
        &self.text
    }
}

impl std::fmt::Display for Word {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&self.text)
    }
}

impl Word {
    /// The argument's original bytes.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// The argument in the form that paths and other programs take.
    #[cfg(unix)]
    pub fn os_text(&self) -> &std::ffi::OsStr {
        std::os::unix::ffi::OsStrExt::from_bytes(&self.bytes)
    }
}

/// A parsed command line.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Parsed {
    values: BTreeMap<&'static str, String>,
    overridden: BTreeSet<&'static str>,
    pub operands: Vec<Word>,
    /// The number of operands before `--`, if there was one.
    pub separator: Option<usize>,
}

impl Parsed {
    /// The value given for a flag, or its default.
    pub fn value(&self, flag: &Flag) -> &str {
        self.values.get(flag.name).map_or(flag.default, String::as_str)
    }

    /// Whether a boolean flag is true.
    pub fn is_set(&self, flag: &Flag) -> bool {
        self.value(flag) == "true"
    }

    /// Whether a flag was given, with any value.
    pub fn is_given(&self, flag: &Flag) -> bool {
        self.values.contains_key(flag.name)
    }

    /// Whether a repetition of a flag has replaced its value by another one.
    pub fn is_overridden(&self, flag: &Flag) -> bool {
        self.overridden.contains(flag.name)
    }

    /// The items of a list flag, as [`list_items`] gives them.
    pub fn items(&self, flag: &Flag) -> impl Iterator<Item = &str> {
        list_items(self.value(flag))
    }

    /// The value of an `int` flag; 0 if it has none.
    pub fn number(&self, flag: &Flag) -> i64 {
        // `Flag::check` has validated the value.
        golang::parse_int(self.value(flag), 0).unwrap_or(0)
    }

    /// The value of a `uint` flag; 0 if it has none.
    pub fn count(&self, flag: &Flag) -> u64 {
        // `Flag::check` has validated the value.
        golang::parse_uint(self.value(flag), 0).unwrap_or(0)
    }

    /// The value of a `duration` flag; zero if it is negative.
    pub fn duration(&self, flag: &Flag) -> Duration {
        let nanoseconds = golang::parse_duration(self.value(flag)).unwrap_or(0);
        Duration::from_nanos(u64::try_from(nanoseconds).unwrap_or(0))
    }

    /// Sets a flag as if it had been given on the command line.
    pub fn set(&mut self, flag: &Flag, value: &str) -> Result<(), InvalidValue> {
        self.values.insert(flag.name, flag.check(value)?);
        Ok(())
    }
}

/// The items of a list with commas, without empty ones, and without spaces or quotes around them.
pub fn list_items(list: &str) -> impl Iterator<Item = &str> {
    let is_padding = |character: char| character.is_whitespace() || "\"'".contains(character);
    list.split(',').map(move |item| item.trim_matches(is_padding)).filter(|item| !item.is_empty())
}

/// Why a value does not have the type of its flag, in Go's words.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidValue {
    #[error(transparent)]
    Number(NumberError),
    #[error("{0}")]
    Duration(String),
}

/// Why a command line cannot be parsed, in the words of etcd's tools.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FlagError {
    #[error("bad flag syntax: {0}")]
    Syntax(String),
    #[error("unknown flag: --{0}")]
    Unknown(String),
    #[error("unknown shorthand flag: '{letter}' in {word}")]
    UnknownShort { letter: char, word: String },
    #[error("flag needs an argument: --{0}")]
    NoValue(&'static str),
    #[error("flag needs an argument: '{letter}' in {word}")]
    NoValueOfShort { letter: char, word: String },
    #[error("invalid argument {} for \"{names}\" flag: {error}", golang::quote(.value))]
    Invalid { names: String, value: String, error: InvalidValue },
}

/// Parses arguments that may contain these flags and `--help`.
pub fn parse(flags: &[&Flag], words: &[Word]) -> Result<Parsed, FlagError> {
    let mut parsed = Parsed::default();
    let mut rest = words.iter();
    while let Some(word) = rest.next() {
        if parsed.separator.is_some() || &**word == "-" || !word.starts_with('-') {
            parsed.operands.push(word.clone());
        } else if &**word == "--" {
            parsed.separator = Some(parsed.operands.len());
        } else {
            for (flag, value) in flags_in(flags, word)? {
                let value = value.or_else(|missing| rest.next().map(|next| &**next).ok_or(missing))?;
                set_flag(flag, value, &mut parsed)?;
            }
        }
    }
    Ok(parsed)
}

/// A flag in a word, and its value. If the word lacks the value, the next word is the value, and the error applies if
/// there is no next word.
type Mention<'a> = (&'a Flag, Result<&'a str, FlagError>);

/// The flags in a word that begins with a dash. Several one-letter flags may share a dash; the first of them that needs
/// a value takes the rest of the word.
fn flags_in<'a>(flags: &[&'a Flag], word: &'a str) -> Result<Vec<Mention<'a>>, FlagError> {
    let is_long = word.starts_with("--");
    let mut unread = &word[1 + usize::from(is_long)..];
    let mut mentions = Vec::new();
    while let Some(letter) = unread.chars().next() {
        let length = if is_long { unread.find('=').unwrap_or(unread.len()) } else { letter.len_utf8() };
        let (name, tail) = unread.split_at(length);
        let is_named = |flag: &&Flag| if is_long { flag.name == name } else { flag.short == Some(letter) };
        let flag = flags.iter().copied().chain([&HELP]).find(is_named).ok_or_else(|| match (is_long, letter) {
            (true, '-' | '=') => FlagError::Syntax(word.to_owned()),
            (true, _) => FlagError::Unknown(name.to_owned()),
            (false, _) => FlagError::UnknownShort { letter, word: word.to_owned() },
        })?;

        let is_bare_switch = flag.value.is_none() && !tail.starts_with('=');
        let value = match tail {
            _ if is_bare_switch => Ok("true"),
            "" if is_long => Err(FlagError::NoValue(flag.name)),
            "" => Err(FlagError::NoValueOfShort { letter, word: word.to_owned() }),
            _ => Ok(tail.strip_prefix('=').unwrap_or(tail)),
        };
        mentions.push((flag, value));
        unread = if is_bare_switch { tail } else { "" };
    }
    Ok(mentions)
}

fn set_flag(flag: &Flag, value: &str, parsed: &mut Parsed) -> Result<(), FlagError> {
    let checked = flag.check(value).map_err(|error| {
        let names = flag.short.map_or(String::new(), |short| format!("-{short}, ")) + "--" + flag.name;
        FlagError::Invalid { names, value: value.to_owned(), error }
    })?;
    match parsed.values.get_mut(flag.name) {
        // A list may be given several times.
        Some(list) if flag.value == Some("strings") => {
            list.push(',');
            list.push_str(&checked);
        }
        Some(earlier) if *earlier != checked => {
            *earlier = checked;
            parsed.overridden.insert(flag.name);
        }
        _ => drop(parsed.values.insert(flag.name, checked)),
    }
    Ok(())
}

/// One line for each flag, sorted by name.
#[must_use]
pub fn usage_of_flags(flags: &[Flag]) -> String {
    let mut flags = flags.to_vec();
    flags.sort_by_key(|flag| flag.name);
    let lines: Vec<_> = flags.iter().map(|flag| (name_and_type(flag), description(flag))).collect();
    let width = lines.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    lines.iter().map(|(name, about)| format!("{name:<width$}   {about}\n")).collect()
}

pub(crate) fn name_and_type(flag: &Flag) -> String {
    let short = flag.short.map_or("    ".to_owned(), |short| format!("-{short}, "));
    let value = flag.value.map_or(String::new(), |value| format!(" {value}"));
    format!("  {short}--{}{value}", flag.name)
}

pub(crate) fn description(flag: &Flag) -> String {
    let default = match (flag.default, flag.value) {
        ("", _) => String::new(),
        (default, Some("string")) => format!(" (default \"{default}\")"),
        (default, Some("strings")) => format!(" (default [{default}])"),
        (default, _) => format!(" (default {default})"),
    };
    format!("{}{default}", flag.about)
}
