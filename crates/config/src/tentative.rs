//! Tentative settings: those that etcd ignores, so that they must not stop a start. These are the `ETCD_*` names of
//! flags that etcd lacks, such as `ETCD_CERTS_DIR`, which may belong to a script that was written for etcd; and the
//! [names of older etcd versions](old_names).
//!
//! Such a setting takes effect if the member can start with it, and is otherwise ignored with a warning. The exception
//! is a variable that asks Kvorum to encrypt data: it is as binding as its flag.

pub(super) mod old_names;

use kvorum_base::shell::unquoted;
use kvorum_net::certs_dir::CertsDir;
use kvorum_telemetry::log::Level;

use super::arguments::{Values, ignored_variable, used_variable};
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
const TRIED_LAST: [Flag; 2] = [flags::AUDIT_LOG.flag, flags::ARCHIVE.flag];

/// Applies the tentative settings that `values` has collected, and returns the log lines about them.
pub(super) fn apply(values: &mut Values, extras: &FileOnlySettings, start_check: StartCheck) -> Vec<Notice> {
    let mut settings = std::mem::take(&mut values.tentative);
    settings.sort_by_key(|setting| TRIED_LAST.iter().position(|flag| flag.is(&setting.flag)));
    let has_retention = settings.iter().any(|setting| setting.flag.is(&flags::ARCHIVE_RETENTION));
    let trial = Trial { extras, start_check };

    let mut notices = Vec::new();
    for setting in settings {
        let Source::Variable(name) = &setting.source else { unreachable!("only variables are tentative") };
        match trial.with(values, &setting) {
            Ok(changed) => {
                *values = changed;
                notices.push(used_variable(name, &setting.flag, &setting.text));
            }
            Err(ignored) => {
                let notice = ignored_variable(name, ignored.to_string());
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
            other => Reason::Unusable(other.to_string()),
        }
    }
}

struct Trial<'a> {
    extras: &'a FileOnlySettings,
    start_check: StartCheck,
}

impl Trial<'_> {
    /// `values` with a further setting, if the member can start with it or must not start without it.
    fn with(&self, values: &Values, Setting { flag, text, .. }: &Setting) -> Result<Values, Ignored> {
        if values.is_given(flag) {
            return Err(Ignored::Shadowed);
        }
        if names_package(flag, text) {
            return Err(Ignored::Package);
        }
        let is_binding = protects_data(values, flag, text);
        if flag.kind == Kind::Text && text.contains(char::REPLACEMENT_CHARACTER) && !is_binding {
            return Err(Ignored::NotUtf8);
        }

        let mut changed = values.clone();
        changed.set(flag, text)?;
        if !is_binding {
            require_no_new_failure(values, &changed, |values| self.start(values)).map_err(Ignored::StopsStart)?;
        }
        Ok(changed)
    }

    fn start(&self, values: &Values) -> Result<(), ConfigError> {
        let mut values = values.clone();
        certs_dir::apply(&mut values)?;
        certs_dir::check_files(&values)?;
        let config = Config::from_values(&values, self.extras, logging::config(&values)?)?;
        (self.start_check)(&config).map_err(ConfigError::new)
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

/// Whether data would travel unencrypted without the variable, and nothing shows that it belongs to a script.
fn protects_data(values: &Values, flag: &Flag, text: &str) -> bool {
    if flag.is(&flags::ARCHIVE) {
        return values.is_given(&flags::ARCHIVE_RECIPIENT);
    }
    if !flag.is(&flags::CERTS_DIR) {
        return flag.is(&flags::ARCHIVE_RECIPIENT);
    }
    // A missing or empty folder may be a secret that is not mounted yet.
    let folder = CertsDir::new(unquoted(text));
    let has_files = folder.path().read_dir().is_ok_and(|mut files| files.next().is_some());
    !certs_dir::has_other_tls(values) && (!has_files || folder.is_from_kvorumutl())
}
