//! One value for one flag, as the operator has given it.

use super::Notice;
use super::flags::Flag;
use super::misconfiguration::{Reason, Source};

#[derive(Clone)]
pub(super) struct Setting {
    pub flag: Flag,
    /// The value as it would be written on a command line.
    pub text: String,
    pub source: Source,
}

/// A setting that was given, but not applied. [`review`](super::review) decides whether a protection is missing.
#[derive(Clone)]
pub(super) struct Unused {
    pub setting: Setting,
    pub reason: Reason,
    /// The ordinary warning about the setting, which a misconfiguration replaces.
    pub notice: Option<Notice>,
}

impl Setting {
    pub fn argument(flag: Flag, text: &str) -> Self {
        Self { flag, text: text.to_owned(), source: Source::Flag }
    }

    pub fn variable(flag: Flag, name: &str, text: &str) -> Self {
        Self { flag, text: text.to_owned(), source: Source::Variable(name.to_owned()) }
    }

    pub fn unused(self, reason: Reason, notice: Option<Notice>) -> Unused {
        Unused { setting: self, reason, notice }
    }
}
