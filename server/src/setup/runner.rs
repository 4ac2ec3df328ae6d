//! Starts the member: as the systemd service `kvorum` if the machine has that, and otherwise in this process.

use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use kvorum_base::flags::Parsed;
use kvorum_base::golang::printable;
use kvorum_config::SavedFiles;
use kvorum_member::storage::FolderLock;

use super::DATA_DIR;
use super::directory::{self, Staged};

/// The name of the unit, and of its user. This and the two paths are those of `packaging/kvorum.service`.
const SERVICE: &str = "kvorum";
const SERVICE_DATA: &str = "/var/lib/kvorum";
const SERVICE_VARIABLES: &str = "/etc/default/kvorum";

const DROP_IN_FILE: &str = "/etc/systemd/system/kvorum.service.d/member.conf";
const DROP_IN: &str = "\
# Written by `kvorum init` or `kvorum join`. The member's name is in /var/lib/kvorum/member.yml.
# If the data directory is lost or not mounted, the service fails instead of serving an empty store.
[Service]
UnsetEnvironment=ETCD_NAME
Environment=KVORUM_CERTS_DIR=/var/lib/kvorum/certs
";

/// The beginnings of the variables that would override what these commands set up.
const CONFLICTING_VARIABLES: [&str; 10] = [
    "ETCD_NAME",
    "ETCD_DATA_DIR",
    "ETCD_WAL_DIR",
    "ETCD_CONFIG_FILE",
    "ETCD_INITIAL_ADVERTISE",
    "ETCD_INITIAL_CLUSTER",
    "ETCD_ADVERTISE",
    "ETCD_LISTEN_CLIENT_URLS",
    "ETCD_LISTEN_PEER_URLS",
    "KVORUM_CERTS_DIR",
];

/// Where plain `kvorum` looks for its data.
const DEFAULT_DATA: &str = "default.etcd";
const DATA_VARIABLE: &str = "ETCD_DATA_DIR";

/// How often a waiting command looks at the service, which reports its state once a second.
const STATUS_INTERVAL: Duration = Duration::from_millis(200);

/// An ordinary start is over within this time, and its steps are not worth showing.
const SILENT_TIME: Duration = Duration::from_secs(3);

pub struct Runner {
    pub files: SavedFiles,
    pub is_service: bool,
}

impl Runner {
    pub fn choose(parsed: &Parsed) -> anyhow::Result<Self> {
        ensure!(!parsed.is_given(&DATA_DIR) || !parsed.value(&DATA_DIR).is_empty(), "--data-dir is empty");
        let given = [parsed.value(&DATA_DIR).to_owned(), std::env::var(DATA_VARIABLE).unwrap_or_default()];
        let given = given.into_iter().find(|path| !path.is_empty());
        let is_service = given.is_none() && property("LoadState") == "loaded";
        let data_dir = given.as_deref().unwrap_or(if is_service { SERVICE_DATA } else { DEFAULT_DATA });
        let files = SavedFiles::in_directory(data_dir);

        let (place, variables) = if is_service {
            let is_root = rustix::process::geteuid().is_root();
            ensure!(is_root, "only root can set up the service. Use sudo, or give --data-dir to run in the foreground");
            (SERVICE_VARIABLES, std::fs::read_to_string(SERVICE_VARIABLES).unwrap_or_default())
        } else {
            let all = std::env::vars_os().filter(|(name, _)| name != DATA_VARIABLE);
            ("the environment", all.map(|(name, value)| format!("{}={}\n", name.display(), value.display())).collect())
        };
        let mut names =
            variables.lines().filter_map(|line| line.trim().split_once('=')).filter(|one| !one.1.is_empty());
        if let Some((name, _)) = names.find(|(name, _)| CONFLICTING_VARIABLES.iter().any(|one| name.starts_with(one))) {
            bail!("{} in {place} would override the member's settings: remove that variable", printable(name));
        }

        // The folder would be replaced, and might be somebody's only copy of an authority.
        let certs = &files.certs;
        let is_foreign = certs.path().exists() && !certs.trusted_clients().exists() && !certs.keyring().exists();
        ensure!(!is_foreign, "{} is in the way: move it elsewhere", files.certs.path().display());
        Ok(Self { files, is_service })
    }

    /// Stops the member, if it runs, and does `work` on its data directory. If that fails, the member runs again.
    pub fn while_stopped(&self, work: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<()> {
        let was_running = self.is_service && matches!(&*property("ActiveState"), "active" | "activating");
        if was_running {
            systemctl(&["stop", SERVICE])?;
        }
        let outcome = directory::create_folder(&self.files.data_dir).and_then(|()| {
            let _lock = FolderLock::take(&self.files.data_dir)?;
            work()
        });
        if was_running && outcome.is_err() {
            systemctl(&["start", "--no-block", SERVICE])?;
        }
        outcome
    }

    pub fn install(&self, staged: Staged) -> anyhow::Result<()> {
        if self.is_service {
            let owner = format!("{SERVICE}:");
            run(Command::new("chown").args(["--recursive", &owner]).arg(&staged.0.data_dir))?;
            staged.install(&self.files)?;
            return run(Command::new("chown").args(["--recursive", &owner]).arg(&self.files.data_dir));
        }
        staged.install(&self.files)
    }

    /// Starts the member. Returns when the service is ready; a member in the foreground replaces this process.
    pub fn start(&self) -> anyhow::Result<()> {
        directory::link_for_tools(&self.files, self.is_service);
        if !self.is_service {
            // The new command line has no token, which the member would log and `ps` would show.
            let mut member = Command::new(std::env::current_exe()?);
            let error = member.arg("--data-dir").arg(&self.files.data_dir).env_remove(DATA_VARIABLE).exec();
            return Err(error).context("cannot start the member");
        }

        let drop_in = Path::new(DROP_IN_FILE);
        let written = std::fs::create_dir_all(drop_in.parent().expect("the file is in a folder"));
        written.and_then(|()| std::fs::write(drop_in, DROP_IN)).context(DROP_IN_FILE)?;
        systemctl(&["daemon-reload"])?;
        systemctl(&["enable", "--quiet", SERVICE])?;

        let mut start = Command::new("systemctl").args(["start", SERVICE]).stderr(Stdio::null()).spawn()?;
        let began = Instant::now();
        let mut shown = String::new();
        loop {
            if let Some(status) = start.try_wait()? {
                ensure!(status.success(), "the member has not started: `journalctl --unit {SERVICE}` says why");
                return Ok(());
            }
            let status = property("StatusText");
            if began.elapsed() > SILENT_TIME && !status.is_empty() && status != shown {
                eprintln!("Starting: {status}");
                shown = status;
            }
            std::thread::sleep(STATUS_INTERVAL);
        }
    }
}

/// A property of the service; empty on a machine without systemd.
fn property(name: &str) -> String {
    let output = Command::new("systemctl").args(["show", "--value", "--property", name, SERVICE]).output();
    output.map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned()).unwrap_or_default()
}

fn systemctl(arguments: &[&str]) -> anyhow::Result<()> {
    run(Command::new("systemctl").args(arguments))
}

/// Runs a program, which prints its own errors.
pub fn run(command: &mut Command) -> anyhow::Result<()> {
    let program = command.get_program().display().to_string();
    let status = command.status().with_context(|| format!("cannot run {program}"))?;
    ensure!(status.success(), "{program} has failed");
    Ok(())
}
