//! The settings that `kvorum init` and `kvorum join` leave in the data directory, so that plain `kvorum` starts the
//! member. Flags, variables and `--config-file` override them.

use std::io::ErrorKind;
use std::path::PathBuf;

use kvorum_base::golang::io_error_text;
use kvorum_net::certs_dir::CertsDir;

use super::arguments::Values;
use super::flags::{self, Flag};

/// Where a data directory has the member's settings and certificates.
pub struct SavedFiles {
    pub data_dir: PathBuf,
    /// A configuration file.
    pub settings: PathBuf,
    pub certs: CertsDir,
}

impl SavedFiles {
    pub fn in_directory(data_dir: impl Into<PathBuf>) -> Self {
        let data_dir = data_dir.into();
        Self { settings: data_dir.join("member.yml"), certs: CertsDir::new(data_dir.join("certs")), data_dir }
    }

    /// Adds `saved`, the values of the settings file, to `values`, and with them what follows from the other files.
    pub(super) fn apply(&self, mut saved: Values, values: &mut Values) -> Result<(), String> {
        let mut set = |flag: &Flag, text: &str| saved.set(flag, text).expect("these flags take such a text");
        // The default of the data directory follows the name, which the file sets.
        set(&flags::DATA_DIR, &self.data_dir.to_string_lossy());
        set(&flags::CERTS_DIR, &self.certs.path().to_string_lossy());

        // Once the cluster exists, not even its first member may found it again on an empty disk.
        let path = self.certs.initial_cluster();
        match std::fs::read_to_string(&path) {
            Ok(members) => {
                set(&flags::INITIAL_CLUSTER, members.trim());
                set(&flags::INITIAL_CLUSTER_STATE, "existing");
            }
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(format!("{}: {}", path.display(), io_error_text(&error))),
        }
        values.add_missing(saved);
        Ok(())
    }
}
