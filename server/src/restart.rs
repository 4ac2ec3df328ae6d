//! Starts this program again in the same process, for a member that needs a new start to repair itself. So a repair
//! needs no supervisor, and one that exists sees no exit.

use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode};

use kvorum_base::shell;
use kvorum_config::{Config, command_to_repeat};
use kvorum_server::log::{self, Level, Value};

/// The variable that tells the new run that it follows an earlier one. Its name is not that of a flag.
const IS_RESTART: &str = "_KVORUM_RESTARTED";

/// Whether this process has run a member before.
pub fn is_restart() -> bool {
    std::env::var_os(IS_RESTART).is_some()
}

/// Replaces the process by a new run with the same command line. Returns only if that fails.
pub fn run_again() -> ExitCode {
    log::emit(Level::Warn, "starting again, to recover from lost or damaged data", &[]);
    log::flush();

    // An upgrade of the package may have deleted the running program's file.
    let mut arguments = std::env::args_os();
    let name = arguments.next().unwrap_or_default();
    let program = std::env::current_exe().ok().filter(|path| path.exists()).map_or_else(|| name.clone(), Into::into);
    let error = Command::new(program).arg0(name).args(arguments).env(IS_RESTART, "1").exec();
    log::emit(Level::Fatal, "cannot start again", &[("error", Value::Text(error.to_string()))]);
    ExitCode::FAILURE
}

/// Tells an operator how the member repairs itself. `arguments` is the command line that has led to `config`.
pub fn repair_hint(arguments: &[String], config_file: Option<&str>, config: &Config) -> String {
    if let Some(path) = config_file {
        return format!("to let this member repair itself, set `auto-repair: true` in {path}, and start it again");
    }

    let shown = command_to_repeat(arguments, config.archive.as_ref());
    let command = shell::command_line(&shown);
    let caveat = if shown == arguments { "" } else { " with the hidden values filled in" };
    format!(
        "to let this member repair itself, run `{command} --auto-repair`{caveat}, or set that flag where it is \
         configured"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hint_names_no_flag_that_a_configuration_file_would_override() {
        let parsed = kvorum_config::parse_text("kvorum.yml", "auto-repair: true", Vec::new());
        let Ok(kvorum_config::Command::Serve { config, .. }) = parsed else { panic!("the file is refused") };
        assert!(config.cluster.auto_repair);

        let arguments = ["kvorum", "--config-file=kvorum.yml"].map(str::to_owned);
        let hint = repair_hint(&arguments, kvorum_config::config_file(&arguments[1..], &[]).as_deref(), &config);
        assert!(hint.contains("set `auto-repair: true` in kvorum.yml"), "{hint}");
    }
}
