//! Runs cargo and other programs, and finds the workspace's folders.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The cargo that built this program, in the root of the workspace.
pub fn cargo(arguments: &[&str]) -> Command {
    let mut command = clean_command(env!("CARGO"));
    command.current_dir(workspace_root()).args(arguments);
    command
}

/// A command without the variables in which `cargo run` describes this package. A build script may watch them: a
/// cargo that inherits them builds its crate and all above it again, and so does the next one that does not.
pub fn clean_command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|start| name.to_string_lossy().starts_with(start)) {
            command.env_remove(name);
        }
    }
    command
}

/// Whether `cargo NAME` is installed.
pub fn has_subcommand(name: &str) -> bool {
    output(&mut cargo(&[name, "--version"])).is_ok()
}

/// Runs a command, whose output is shown.
pub fn succeed(command: &mut Command) -> Result<(), String> {
    let name = command.get_program().to_string_lossy().into_owned();
    match command.status() {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(format!("{name}: {status}")),
        Err(error) => Err(format!("{name}: {error}")),
    }
}

/// What a command prints.
pub fn output(command: &mut Command) -> Result<String, String> {
    let output = command.output().map_err(|error| format!("{command:?}: {error}"))?;
    if !output.status.success() {
        return Err(format!("{command:?}: {}", String::from_utf8_lossy(&output.stderr)));
    }
    String::from_utf8(output.stdout).map_err(|error| format!("{command:?}: {error}"))
}

/// What cargo reports about all packages of the workspace in `root`, and their dependencies.
pub fn metadata(root: &Path) -> Result<serde_json::Value, String> {
    let text = output(cargo(&["metadata", "--locked", "--format-version=1"]).current_dir(root))?;
    serde_json::from_str(&text).map_err(|error| format!("cargo metadata: {error}"))
}

pub fn workspace_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("xtask is a folder of the workspace").to_path_buf()
}

/// The target folder of this build: the program is in `TARGET/PROFILE/`.
pub fn target_folder() -> Result<PathBuf, String> {
    let program = std::env::current_exe().map_err(|error| error.to_string())?;
    let target = program.parent().and_then(Path::parent);
    target.map(Path::to_path_buf).ok_or_else(|| format!("{} is not in a target folder", program.display()))
}
