//! Borrowed variables: the `ETCD_*` names of flags that etcd lacks, such as `ETCD_CERTS_DIR`.
//!
//! Such a variable may be a setting for Kvorum, or belong to a script that was written for etcd, which ignores it. So
//! it takes effect if the member can start with it, and is otherwise ignored with a warning. The exception is a value
//! that clearly asks Kvorum to protect data: ignoring it would expose them, so the start is refused.

use kvorum_base::shell::unquoted;
use kvorum_net::certs_dir::CertsDir;
use kvorum_telemetry::log::{Level, Value as LogValue};

use super::arguments::{Values, used_variable};
use super::file::FileOnlySettings;
use super::flags::{self, Flag, Kind};
use super::packages::names_package;
use super::value_error::ValueError;
use super::variable_names::{BORROWING_FLAGS, etcd_name, kvorum_name};
use super::{Config, ConfigError, Notice, certs_dir, logging};

/// A function with the startup checks that this crate cannot make itself, such as the check of the archive's location.
/// The function returns the reason why the start would be refused, and must change nothing.
pub type StartCheck = fn(&Config) -> Result<(), String>;

/// Applies the borrowed variables that `values` has collected, and returns a log line for each.
pub(super) fn apply(values: &mut Values, start_check: StartCheck) -> Vec<Notice> {
    let mut variables = std::mem::take(&mut values.borrowed);
    let mut notices = Vec::new();
    let has_retention = variables.contains_key(flags::ARCHIVE_RETENTION.name);
    for flag in &BORROWING_FLAGS {
        let Some(text) = variables.remove(flag.name) else { continue };
        match with_variable(values, flag, &text, start_check) {
            Ok(changed) => {
                *values = changed;
                notices.push(used_variable(&etcd_name(flag.name), flag, &text));
            }
            Err(reason) => notices.push(warning(flag, &reason)),
        }
    }

    // If ETCD_ARCHIVE_RETENTION was ignored, keep everything: the default retention could remove backups that the
    // operator meant to keep for longer.
    let is_retention_ignored =
        has_retention && !values.is_given(&flags::ARCHIVE_RETENTION) && !values.get(&flags::ARCHIVE).is_empty();
    if is_retention_ignored {
        values.set(&flags::ARCHIVE_RETENTION, "0").expect("0 is a duration");
        let message = "nothing is removed from the archive, because ETCD_ARCHIVE_RETENTION was ignored";
        notices.push(Notice::new(Level::Warn, message, Vec::new()));
    }
    notices
}

/// Why a borrowed variable has no effect.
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

fn with_variable(values: &Values, flag: &Flag, text: &str, start_check: StartCheck) -> Result<Values, Ignored> {
    if values.is_given(flag) {
        return Err(Ignored::Shadowed);
    }
    if names_package(flag, text) {
        return Err(Ignored::Package);
    }
    if flag.kind == Kind::Text && text.contains(char::REPLACEMENT_CHARACTER) {
        return Err(Ignored::NotUtf8);
    }

    let mut changed = values.clone();
    changed.set(flag, text)?;
    match try_start(&changed, start_check) {
        Err(error) if !protects_data(values, flag, text) && try_start(values, start_check).is_ok() => {
            Err(Ignored::StopsStart(error))
        }
        _ => Ok(changed),
    }
}

fn try_start(values: &Values, start_check: StartCheck) -> Result<(), ConfigError> {
    let mut values = values.clone();
    certs_dir::apply(&mut values)?;
    certs_dir::check_files(&values)?;
    let config = Config::from_values(&values, &FileOnlySettings::default(), logging::config(&values)?)?;
    start_check(&config).map_err(ConfigError::new)
}

/// Whether the variable is certainly meant for Kvorum, and data would travel unencrypted without it.
fn protects_data(values: &Values, flag: &Flag, text: &str) -> bool {
    if flag.is(&flags::ARCHIVE_RECIPIENT) {
        return !values.get(&flags::ARCHIVE).is_empty();
    }
    flag.is(&flags::CERTS_DIR) && !certs_dir::has_other_tls(values) && CertsDir::new(unquoted(text)).is_from_kvorumutl()
}

fn warning(flag: &Flag, reason: &Ignored) -> Notice {
    let advice = format!("if it is meant for Kvorum, correct it and rename it to {}", kvorum_name(flag.name));
    let fields = vec![
        ("environment-variable", LogValue::Text(etcd_name(flag.name))),
        ("ignored-because", LogValue::Text(reason.to_string())),
        ("advice", LogValue::Text(advice)),
    ];
    Notice::new(
        Level::Warn,
        &format!("ignored an environment variable, as etcd does; it does not set --{}", flag.name),
        fields,
    )
}
