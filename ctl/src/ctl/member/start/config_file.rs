//! A server with `--config-file` ignores the flags of `member start`, so its data are where the file says. A look at
//! `--data-dir` alone would take a member with intact data for one that has lost them, and remove it.

use kvorum_base::golang::printable;
use kvorum_config::{Command, Failure};
use kvorum_disk::directory::MemberPaths;

use super::Local;

pub struct ConfigFile {
    path: String,
    /// Why the file cannot be read here. It may be in the server's container, or be for another version of etcd.
    error: Option<String>,
}

impl ConfigFile {
    /// Reads the file, and gives `local` the folders that the server will use.
    pub fn apply(path: String, local: &mut Local<'_>) -> Self {
        let config = match kvorum_config::parse(&[format!("--config-file={path}")], &[]) {
            Ok(Command::Serve { config, .. }) => config,
            Ok(Command::Version | Command::Help) => unreachable!("only flags ask for these"),
            Err(Failure::Usage { message } | Failure::Refused { message, .. } | Failure::Fatal { message, .. }) => {
                return Self { path, error: Some(message) };
            }
        };

        local.places = MemberPaths::new(&config.files.data_dir, config.files.wal_dir.as_deref());
        local.data_dir = config.files.data_dir;
        local.repairs_itself |= config.cluster.auto_repair;
        Self { path, error: None }
    }

    /// Requires that the place of the member's data is known, before the member is removed for lack of them.
    pub fn require_readable(&self) -> Result<(), String> {
        let reason = |error: &String| format!("cannot find out where the member's data are: {}", printable(error));
        self.error.as_ref().map(reason).map_or(Ok(()), Err)
    }

    /// Says what the file needs for a start without data.
    pub fn warn_of_ignored_flags(&self, initial_cluster: &str, state: &str) {
        eprintln!(
            "Warning: the server ignores the flags of `member start`, because it has a configuration file. {} must \
             have `initial-cluster: {}` and `initial-cluster-state: {state}`",
            printable(&self.path),
            printable(initial_cluster)
        );
    }
}
