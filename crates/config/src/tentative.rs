//! Tentative settings: those that etcd or an earlier release ignores, so that they must not stop a start. These are the
//! `ETCD_*` names of flags that etcd lacks, such as `ETCD_CERTS_DIR`, which may belong to a script that was written for
//! etcd; all of Kvorum's own flags and variables beside a configuration file; and the [names of older etcd
//! versions](old_names).
//!
//! Such a setting takes effect if the member can start with it, and is otherwise ignored with a warning. The exception
//! is an `ETCD_*` variable without a file that clearly asks Kvorum to encrypt data: no release has started without it.

pub(super) mod old_names;

use std::collections::VecDeque;

use kvorum_base::golang::io_error_text;
use kvorum_base::shell::unquoted;
use kvorum_net::certs_dir::CertsDir;
use kvorum_telemetry::log::{Level, Value as LogValue};

use super::arguments::{Values, used_variable};
use super::file::FileOnlySettings;
use super::flags::{self, Flag, Kind};
use super::misconfiguration::{Reason, Source};
use super::packages::names_package;
use super::setting::Setting;
use super::value_error::ValueError;
use super::{Config, ConfigError, Notice, certs_dir, logging};

/// A function with the startup checks that this crate cannot make itself, such as the check of the archive's location.
/// The function returns the reason why the start would be refused, and must change nothing.
pub type StartCheck = fn(&Config) -> Result<(), String>;

/// These flags are tried after all others, in this order, so that each feature is tried with all its settings.
const TRIED_LAST: [Flag; 4] =
    [flags::AUDIT_LOG.flag, flags::ARCHIVE.flag, flags::REQUIRE_AUTH.flag, flags::ROOT_PASSWORD_FILE.flag];

/// Applies the tentative settings that `values` has collected, and returns the log lines about them. `file` is `None`
/// without a configuration file.
pub(super) fn apply(values: &mut Values, file: Option<&FileOnlySettings>, start_check: StartCheck) -> Vec<Notice> {
    let mut settings = std::mem::take(&mut values.tentative);
    settings.sort_by_key(|setting| TRIED_LAST.iter().position(|flag| flag.is(&setting.flag)));
    let has_retention = settings.iter().any(|setting| setting.flag.is(&flags::ARCHIVE_RETENTION));
    let trial = Trial { initial: values.clone(), file, start_check };

    let mut notices = Vec::new();
    let mut settings = VecDeque::from(settings);
    while let Some(setting) = settings.pop_front() {
        // Each of these two flags may stop a start without the other.
        let is_password = |other: &Setting| other.flag.is(&flags::ROOT_PASSWORD_FILE) && !values.is_given(&other.flag);
        let password = settings.iter().position(is_password).filter(|_| setting.flag.is(&flags::REQUIRE_AUTH));
        match trial.with(values, &setting, password.map(|place| &settings[place])) {
            Ok(changed) => {
                *values = changed;
                notices.extend(used(&setting));
                notices.extend(password.and_then(|place| used(&settings.remove(place)?)));
            }
            Err(ignored) => {
                let notice = warning(&setting, &ignored);
                notices.push(notice.clone());
                values.unused.push(setting.unused(ignored.into_reason(), Some(notice)));
            }
        }
    }

    // If the retention was ignored, keep everything: the default retention could remove backups that the operator meant
    // to keep for longer.
    let is_retention_ignored =
        has_retention && !values.is_given(&flags::ARCHIVE_RETENTION) && !values.get(&flags::ARCHIVE).is_empty();
    if is_retention_ignored {
        values.set(&flags::ARCHIVE_RETENTION, "0").expect("0 is a duration");
        let message = "nothing is removed from the archive, because the given retention was ignored";
        notices.push(Notice::new(Level::Warn, message, Vec::new()));
    }
    notices
}

/// Why a tentative setting has no effect.
#[derive(Debug, thiserror::Error)]
enum Ignored {
    #[error("the flag or its KVORUM_ variable has precedence")]
    Shadowed,
    #[error("the configuration file has precedence")]
    InFile,
    #[error("it names a package")]
    Package,
    #[error("it is not UTF-8")]
    NotUtf8,
    #[error("it is no value of the flag: {0}")]
    Value(#[from] ValueError),
    #[error(transparent)]
    StopsStart(ConfigError),
}

impl Ignored {
    fn into_reason(self) -> Reason {
        match self {
            Self::Shadowed => Reason::OverriddenByFlag,
            Self::InFile => Reason::OverriddenByFile,
            other => Reason::Unusable(other.to_string()),
        }
    }
}

struct Trial<'a> {
    /// The values without any tentative setting.
    initial: Values,
    file: Option<&'a FileOnlySettings>,
    start_check: StartCheck,
}

impl Trial<'_> {
    /// `values` with a further setting and its companion, if the member can start with them.
    fn with(&self, values: &Values, setting: &Setting, companion: Option<&Setting>) -> Result<Values, Ignored> {
        let Setting { flag, text, source } = setting;
        if values.is_given(flag) {
            let is_in_file = self.file.is_some() && self.initial.is_given(flag);
            return Err(if is_in_file { Ignored::InFile } else { Ignored::Shadowed });
        }
        if *source != Source::Flag && names_package(flag, text) {
            return Err(Ignored::Package);
        }
        if flag.kind == Kind::Text && text.contains(char::REPLACEMENT_CHARACTER) {
            return Err(Ignored::NotUtf8);
        }

        let mut changed = values.clone();
        for Setting { flag, text, .. } in std::iter::once(setting).chain(companion) {
            changed.set(flag, text)?;
        }
        let is_binding = self.file.is_none() && protects_data(values, flag, text);
        if !is_binding {
            require_no_new_failure(values, &changed, |values| self.start(values)).map_err(Ignored::StopsStart)?;
        }
        Ok(changed)
    }

    fn start(&self, values: &Values) -> Result<(), ConfigError> {
        let mut values = values.clone();
        certs_dir::apply(&mut values)?;
        certs_dir::check_files(&values)?;
        let extras = self.file.cloned().unwrap_or_default();
        let config = Config::from_values(&values, &extras, logging::config(&values)?)?;
        (self.start_check)(&config).map_err(|reason| {
            // The server's reason quotes the path. A password file that does not exist may be the password itself.
            let password_file = config.auth.root_password_file.as_ref().filter(|_| config.auth.is_required);
            ConfigError::new(match password_file.and_then(|file| file.metadata().err()) {
                Some(error) => format!("--root-password-file: {}", io_error_text(&error)),
                None => reason,
            })
        })
    }
}

/// The rule for all tentative settings: fails if `start` succeeds with the values `before`, but not with those `after`.
fn require_no_new_failure<T>(
    before: &Values,
    after: &Values,
    start: impl Fn(&Values) -> Result<T, ConfigError>,
) -> Result<(), ConfigError> {
    match start(after) {
        Err(error) if start(before).is_ok() => Err(error),
        _ => Ok(()),
    }
}

/// Whether the variable is certainly meant for Kvorum, and data would travel unencrypted without it.
fn protects_data(values: &Values, flag: &Flag, text: &str) -> bool {
    if flag.is(&flags::ARCHIVE_RECIPIENT) {
        return !values.get(&flags::ARCHIVE).is_empty();
    }
    flag.is(&flags::CERTS_DIR) && !certs_dir::has_other_tls(values) && CertsDir::new(unquoted(text)).is_from_kvorumutl()
}

fn used(setting: &Setting) -> Option<Notice> {
    let Source::Variable(name) = &setting.source else { return None };
    Some(used_variable(name, &setting.flag, &setting.text))
}

fn warning(setting: &Setting, reason: &Ignored) -> Notice {
    let (message, given) = match &setting.source {
        Source::Variable(name) => ("ignored an environment variable", ("environment-variable", LogValue::text(name))),
        _ => ("ignored a flag", ("flag", LogValue::text(setting.flag.name))),
    };
    Notice::new(Level::Warn, message, vec![given, ("ignored-because", LogValue::Text(reason.to_string()))])
}
