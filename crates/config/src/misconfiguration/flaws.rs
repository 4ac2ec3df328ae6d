//! Recognizes values that are valid, but plainly not what was meant. Almost any text is a valid path, so
//! `--archive='${BACKUP_URL}'` would create a directory of that name beside the member's data.

use std::path::Path;

const SWITCH_VALUES: &[&str] = &["true", "false", "yes", "no", "on", "off", "1", "0", "enabled", "disabled", "none"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flaw {
    /// White space at an end, or a control character such as the carriage return of a Windows line end.
    WhiteSpace,
    ByteOrderMark,
    Quotes,
    /// `$NAME`, `${NAME}`, `$(NAME)`, `%NAME%` or `{{ name }}`.
    Variable,
    /// `~/path`.
    Home,
    /// `host:/path`, `user@host:path`, `\\host\share`, or a URL.
    Remote,
    /// `-`, `stdout` or `stderr`.
    Stream,
    /// `true`, `off` or the like.
    Switch,
    /// `path # remark`: systemd and Docker know no comments at the end of a line.
    Comment,
    List,
    /// An interval below zero.
    Negative,
}

impl Flaw {
    /// The flaw of a name in a list, such as an allowed host name.
    pub fn of_name(text: &str) -> Option<Self> {
        let is_quote = |character| "\"'`‘’“”".contains(character);
        if text.trim() != text || text.contains(char::is_control) {
            Some(Self::WhiteSpace)
        } else if text.contains('\u{feff}') {
            Some(Self::ByteOrderMark)
        } else if text.starts_with(is_quote) || text.ends_with(is_quote) {
            Some(Self::Quotes)
        } else {
            has_variable(text).then_some(Self::Variable)
        }
    }

    /// The flaw of a path. A path that begins with `./` or `/./` is meant as it is written.
    pub fn of_path(text: &str) -> Option<Self> {
        let is_literal = text.starts_with("./") || text.starts_with("/./");
        match Self::of_name(text) {
            Some(flaw) if flaw.is_invisible() => Some(flaw),
            _ if is_literal => None,
            Some(flaw) => Some(flaw),
            None if text.starts_with('~') => Some(Self::Home),
            None if is_remote(text) => Some(Self::Remote),
            None if matches!(text, "-" | "stdout" | "stderr") => Some(Self::Stream),
            None if SWITCH_VALUES.iter().any(|word| word.eq_ignore_ascii_case(text)) => Some(Self::Switch),
            None if has_comment(text) => Some(Self::Comment),
            None => text.contains(',').then_some(Self::List),
        }
    }

    /// The flaw of the archive's location, which may also be a URL. The server refuses a malformed URL.
    pub fn of_location(text: &str) -> Option<Self> {
        if !has_scheme(text) {
            return Self::of_path(text);
        }
        Self::of_name(text)
            .or_else(|| has_comment(text).then_some(Self::Comment))
            .or_else(|| (text.contains(',') && !text.contains('?')).then_some(Self::List))
    }

    /// Whether an operator cannot see the flaw, and so cannot mean it.
    pub fn is_invisible(self) -> bool {
        matches!(self, Self::WhiteSpace | Self::ByteOrderMark)
    }

    /// Whether the archive at `location` would be a new directory below the working directory, which nobody meant.
    pub fn misplaces_archive(self, location: &str) -> bool {
        let is_certain = !matches!(self, Self::WhiteSpace | Self::Stream | Self::Switch | Self::Comment | Self::List);
        let path = Path::new(location);
        is_certain && !has_scheme(location) && path.is_relative() && !path.exists()
    }
}

fn has_comment(text: &str) -> bool {
    text.starts_with('#') || text.contains(" #")
}

fn has_variable(text: &str) -> bool {
    let begins_name = |character: char| character.is_ascii_alphabetic() || "_{(".contains(character);
    let is_windows_name = |name: &str| name.len() > 2 && name.bytes().all(|it| it.is_ascii_uppercase() || it == b'_');
    let mut between_percents = text.rsplit_once('%').map_or("", |(before_last, _)| before_last).split('%').skip(1);
    text.contains("{{")
        || text.split('$').skip(1).any(|after| after.starts_with(begins_name))
        || between_percents.any(is_windows_name)
}

/// As for `scp`, a colon before the first slash ends the name of a host.
fn is_remote(text: &str) -> bool {
    let first = text.split('/').next().unwrap_or_default();
    let lacks_colon = ["s3//", "gs//", "az//"].iter().any(|scheme| text.starts_with(scheme));
    first.contains(':') || text.starts_with(r"\\") || lacks_colon
}

fn has_scheme(text: &str) -> bool {
    let is_scheme = |scheme: &str| scheme.chars().all(|it| it.is_ascii_alphanumeric() || "+-".contains(it));
    text.split_once(':').is_some_and(|(scheme, _)| is_scheme(scheme))
}
