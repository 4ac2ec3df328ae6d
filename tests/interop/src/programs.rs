//! The programs of a release: a server with etcd's flags, and tools with the commands of `etcdctl` and `etcdutl`.

use std::path::{Path, PathBuf};
use std::process::Command;

use kvorum_testkit::tools;

/// The names of the three programs, in the order in which a folder is searched.
const NAMES: [[&str; 3]; 2] = [["kvorum", "kvorumctl", "kvorumutl"], ["etcd", "etcdctl", "etcdutl"]];

/// A server and the tools to operate it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Programs {
    pub server: PathBuf,
    pub ctl: PathBuf,
    pub utl: PathBuf,
}

impl Programs {
    /// Finds the programs of Kvorum, or else of etcd, in a folder.
    pub fn in_folder(folder: &Path) -> Result<Programs, String> {
        let found = NAMES.iter().find(|names| names.iter().all(|name| folder.join(name).is_file()));
        match found.map(|names| names.map(|name| folder.join(name))) {
            Some([server, ctl, utl]) => Ok(Programs { server, ctl, utl }),
            None => Err(format!(
                "{} contains neither kvorum, kvorumctl and kvorumutl nor etcd, etcdctl and etcdutl",
                folder.display()
            )),
        }
    }

    /// Installs the archive of a release in an empty folder, as docs/packages.md says.
    pub fn from_archive(archive: &Path, folder: &Path) -> Result<Programs, String> {
        tools::run(Command::new("tar").arg("-xzf").arg(archive).args(["--strip-components=1", "-C"]).arg(folder))?;
        tools::run(Command::new("sha256sum").args(["--check", "SHA256SUMS"]).current_dir(folder))?;
        Programs::in_folder(folder)
    }

    /// The programs of this workspace, or the server under test with the tools of this workspace.
    pub fn of_workspace() -> Programs {
        Programs { server: tools::server_under_test(), ctl: tools::kvorumctl(), utl: tools::kvorumutl() }
    }

    /// The programs of etcd 3.7.
    pub fn of_etcd() -> Result<Programs, String> {
        Ok(Programs { server: tools::etcd()?, ctl: tools::released("etcdctl")?, utl: tools::released("etcdutl")? })
    }

    /// The name of the server's program.
    pub fn name(&self) -> String {
        name(&self.server)
    }

    /// The name and version of the server.
    ///
    /// # Errors
    /// If the program cannot be run.
    pub fn version(&self) -> Result<String, String> {
        let printed = tools::run(Command::new(&self.server).arg("--version"))?;
        let value = |label: &str| {
            let line = printed.lines().find_map(|line| line.strip_prefix(label));
            line.map(|version| version.trim().to_owned())
        };
        let version = value("Kvorum Version:").map(|version| format!("Kvorum {version}"));
        version.or_else(|| Some(format!("etcd {}", value("etcd Version:")?))).ok_or(printed)
    }

    /// Whether a running member notices that the file with its certificate authorities has changed. etcd reads it only
    /// at the start.
    pub fn reloads_authorities(&self) -> bool {
        self.is_kvorum()
    }

    pub fn is_kvorum(&self) -> bool {
        self.name() == NAMES[0][0]
    }
}

/// The file name of a program.
pub fn name(program: &Path) -> String {
    program.file_name().unwrap_or_default().to_string_lossy().into_owned()
}
