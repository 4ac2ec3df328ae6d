//! The flags of the log: outputs, format, and rotation of the log file, with etcd's checks and error texts. And those
//! of the audit file, which is rotated in the same way.

use std::path::PathBuf;

use serde_json::Value as Json;

use super::arguments::Values;
use super::flags;
use super::{ConfigError, Notice, error};
use kvorum_base::golang::quote;
use kvorum_telemetry::audit::AuditConfig;
use kvorum_telemetry::log::{Level, LogConfig, LogFormat, LogOutput};
use kvorum_telemetry::rotating_file::Rotation;

pub(super) fn config(values: &Values) -> Result<LogConfig, ConfigError> {
    let logger = values.get(&flags::LOGGER);
    if logger == "capnslog" {
        return error("--logger=capnslog is removed in v3.5");
    }
    if logger != "zap" {
        return error(format!("unknown logger option {}", quote(&logger)));
    }

    let outputs = values.get(&flags::LOG_OUTPUTS);
    if outputs.len() > 1 && outputs.iter().any(|output| output == "default") {
        return error(r#"multi logoutput for "default" is not supported yet"#);
    }
    let mut outputs = outputs
        .into_iter()
        .map(|output| match output.as_str() {
            "default" | "stderr" => Ok(LogOutput::Stderr),
            "stdout" => Ok(LogOutput::Stdout),
            "systemd/journal" => Ok(LogOutput::Journal),
            "" => error(r#"open sink "": open : no such file or directory"#),
            // zap also takes the URL of a file.
            output => {
                let rest = ["file://localhost", "file://"].iter().find_map(|prefix| output.strip_prefix(prefix));
                Ok(LogOutput::File(PathBuf::from(rest.filter(|path| path.starts_with('/')).unwrap_or(output))))
            }
        })
        .collect::<Result<Vec<_>, _>>()?;
    if outputs.len() > 1 && outputs.contains(&LogOutput::Journal) {
        let all: Vec<String> = values.get(&flags::LOG_OUTPUTS).iter().map(quote).collect();
        return error(format!(
            "running with systemd/journal but other '--log-outputs' values ([{}]) are configured with 'default'; \
             override 'default' value with something else",
            all.join(" ")
        ));
    }

    let rotation = values.get(&flags::ENABLE_LOG_ROTATION).then(|| rotation(values, &outputs)).transpose()?;
    // As in etcd, this output discards the log for all others too.
    let discard = LogOutput::File(PathBuf::from("/dev/null"));
    if rotation.is_none() && outputs.contains(&discard) {
        outputs = vec![discard];
    }

    let level_text = values.get(&flags::LOG_LEVEL);
    let Some(level) = Level::parse(&level_text) else {
        return error(format!("unrecognized level: {}", quote(&level_text)));
    };
    let format = match values.get(&flags::LOG_FORMAT).as_str() {
        "" => LogFormat::Automatic,
        "json" if !values.is_given(&flags::LOG_FORMAT) => LogFormat::Automatic,
        "json" => LogFormat::Json,
        "console" => LogFormat::Console,
        other => return error(format!("unknown log format: {other}, supported values json, console")),
    };
    Ok(LogConfig { level, format, outputs, rotation })
}

/// Parses `--log-rotation-config-json`. As in etcd, at most one output may be a file, and names of settings may be in
/// any case.
fn rotation(values: &Values, outputs: &[LogOutput]) -> Result<Rotation, ConfigError> {
    let files = outputs.iter().filter(|output| !matches!(output, LogOutput::Stderr | LogOutput::Stdout)).count();
    if files > 1 || (files == 0 && outputs.len() == 1) {
        return error("--log-outputs requires a single file path when --log-rotate-config-json is defined");
    }
    rotation_settings(&values.get(&flags::LOG_ROTATION_CONFIG_JSON))
}

/// The audit file; `None` if there is none.
pub(super) fn audit(values: &Values) -> Result<Option<AuditConfig>, ConfigError> {
    let path = values.get(&flags::AUDIT_LOG);
    if path.is_empty() {
        return Ok(None);
    }
    let rotation = rotation_settings(&values.get(&flags::AUDIT_LOG_ROTATION_CONFIG_JSON))
        .map_err(|reason| ConfigError::new(format!("--audit-log-rotation-config-json: {reason}")))?;
    Ok(Some(AuditConfig {
        path: PathBuf::from(path),
        rotation,
        refuse_writes: values.get(&flags::AUDIT_LOG_FAILURE) == "refuse-writes",
        unsafe_no_fsync: values.get(&flags::UNSAFE_NO_FSYNC),
    }))
}

fn rotation_settings(text: &str) -> Result<Rotation, ConfigError> {
    if let Err(reason) = kvorum_gateway::check_json(text.as_bytes()) {
        return error(format!("improperly formatted log rotation config: {reason}"));
    }
    let parsed = match serde_json::from_str(text) {
        Ok(Json::Null) => Json::Object(serde_json::Map::new()),
        Ok(parsed) => parsed,
        Err(reason) => return error(format!("invalid log rotation config: {reason}")),
    };
    let Json::Object(settings) = parsed else {
        let kind = kind_of(&parsed);
        return error(format!(
            "invalid log rotation config: json: cannot unmarshal {kind} into Go value of type embed.logRotationConfig"
        ));
    };

    let mut rotation = Rotation::default();
    for (name, value) in settings.iter().filter(|(_, value)| !value.is_null()) {
        let name = name.to_ascii_lowercase();
        let wrong = |wanted: &str| {
            let kind = kind_of(value);
            error(format!(
                "invalid log rotation config: json: cannot unmarshal {kind} into Go struct field \
                 logRotationConfig.Logger.{name} of type {wanted}"
            ))
        };
        match (name.as_str(), value.as_i64(), value.as_bool()) {
            ("maxsize", Some(size), _) => match u64::try_from(size) {
                Ok(0) => {}
                Ok(megabytes) => rotation.file_megabytes_max = megabytes,
                Err(_) => return error("invalid log rotation config: maxsize must not be negative"),
            },
            ("maxage", Some(days), _) => rotation.age_days_max = u64::try_from(days).unwrap_or(0),
            ("maxbackups", Some(files), _) => rotation.backups_max = usize::try_from(files).unwrap_or(0),
            ("localtime", _, Some(enabled)) => rotation.local_time = enabled,
            ("compress", _, Some(enabled)) => rotation.compress = enabled,
            ("maxsize" | "maxage" | "maxbackups", None, _) => return wrong("int"),
            ("localtime" | "compress", _, None) => return wrong("bool"),
            ("filename", ..) if !value.is_string() => return wrong("string"),
            _ => {}
        }
    }
    Ok(rotation)
}

/// The type of a JSON value, as Go names it in errors.
fn kind_of(value: &Json) -> String {
    match value {
        Json::Null => "null".to_owned(),
        Json::Bool(_) => "bool".to_owned(),
        Json::Number(number) => format!("number {number}"),
        Json::String(_) => "string".to_owned(),
        Json::Array(_) => "array".to_owned(),
        Json::Object(_) => "object".to_owned(),
    }
}

/// Warnings about settings of the log that have no effect. etcd gives none.
pub(super) fn notices(values: &Values, log: &LogConfig) -> Option<Notice> {
    let has_file = log.outputs.iter().any(|output| matches!(output, LogOutput::File(_)));
    let message = if values.is_given(&flags::LOG_ROTATION_CONFIG_JSON) && log.rotation.is_none() {
        "--log-rotation-config-json has no effect without --enable-log-rotation"
    } else if log.rotation.is_some() && !has_file {
        "--enable-log-rotation has no effect: none of the --log-outputs is a file"
    } else {
        return None;
    };
    Some(Notice::new(Level::Warn, message, Vec::new()))
}
