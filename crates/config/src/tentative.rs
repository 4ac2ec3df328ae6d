//! The settings with a name from an older etcd, such as `ETCD_EXPERIMENTAL_MAX_LEARNERS`, in the environment or in a
//! file. etcd 3.7 ignores them, so they must not stop a start: each takes effect if the member can start with it, and
//! is otherwise ignored with a warning.

use kvorum_telemetry::log::Value;

use crate::arguments::Values;
use crate::file::FileOnlySettings;
use crate::flags;
use crate::machine::Obstacle;
use crate::old_names::{Now, OldName};
use crate::value_error::ValueError;
use crate::{Config, ConfigError, Notice, logging, machine, notices};

/// Applies the settings with old names that `values` has collected, and returns a warning for each.
pub(crate) fn apply(values: &mut Values, extras: &FileOnlySettings) -> Vec<Notice> {
    let settings = std::mem::take(&mut values.tentative_old_names).into_iter();
    settings.map(|(old, text)| apply_one(values, extras, old, &text)).collect()
}

fn apply_one(values: &mut Values, extras: &FileOnlySettings, old: OldName, text: &str) -> Notice {
    let applied = with_setting(values, extras, old, text).map(|changed| *values = changed);
    let mut notice = notices::old_name(old, applied.as_ref().err().map(Ignored::to_string).as_deref());
    if applied.is_ok() && old.translate(text).is_ok_and(|flag| flag.is_some()) {
        notice.fields.push(("effect", Value::text("it takes effect here, although etcd 3.7 ignores it")));
    }
    notice
}

/// Why a setting with an old name has no effect.
#[derive(Debug, thiserror::Error)]
enum Ignored {
    #[error(transparent)]
    Value(#[from] ValueError),
    #[error("--{0} has precedence")]
    Shadowed(&'static str),
    #[error(transparent)]
    Invalid(#[from] ConfigError),
    #[error("a limit below the default can prevent a start")]
    FewerLearners,
    #[error(transparent)]
    Obstacle(#[from] Obstacle),
}

fn with_setting(values: &Values, extras: &FileOnlySettings, old: OldName, text: &str) -> Result<Values, Ignored> {
    let mut changed = values.clone();
    let Some((flag, text)) = old.translate(text)? else { return Ok(changed) };
    let is_shadowed = match old.now {
        Now::Gate(gate) => values.get(&flags::FEATURE_GATES).is_set(gate),
        _ => values.is_given(&flag),
    };
    if is_shadowed {
        return Err(Ignored::Shadowed(flag.name));
    }

    changed.set(&flag, &text)?;
    let validate = |values: &Values| logging::config(values).and_then(|log| Config::from_values(values, extras, log));
    if let Err(error) = validate(&changed)
        && validate(values).is_ok()
    {
        return Err(error.into());
    }

    if changed.get(&flags::MAX_LEARNERS) < values.get(&flags::MAX_LEARNERS) {
        return Err(Ignored::FewerLearners);
    }
    if flag.is(&flags::MEMORY_MLOCK) && changed.get(&flags::MEMORY_MLOCK) {
        machine::check_memory_lock()?;
    }
    if flag.is(&flags::LOG_OUTPUTS)
        && let Ok(log) = logging::config(&changed)
    {
        log.outputs.iter().try_for_each(|output| machine::check_log_output(output, log.rotation.is_some()))?;
    }
    Ok(changed)
}
