//! Lets Kvorum's container image take the settings of Bitnami's etcd image, whose scripts read further variables and
//! have other defaults. They apply only inside the image, and only with one of the variables that Bitnami's requires.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use kvorum_telemetry::log::is_started_as_etcd;

use super::arguments::Values;
use super::flags::{self, Flag};
use super::machine::{check_writable, nearest_existing};
use super::types::Password;
use super::variable_names::variable_of;

/// The variable that the image sets. Its value is the folder with the image's files, which is `/` outside of tests.
const IMAGE_ROOT: &str = "_KVORUM_IMAGE_ROOT";

const ALLOW_NONE: &str = "ALLOW_NONE_AUTHENTICATION";
const PASSWORD: &str = "ETCD_ROOT_PASSWORD";
const PASSWORD_FILE: &str = "ETCD_ROOT_PASSWORD_FILE";

const DATA_DIR: &str = "bitnami/etcd/data";
const CONFIG_FILE: &str = "opt/bitnami/etcd/conf/etcd.yaml";

#[derive(Debug, thiserror::Error)]
pub(super) enum BitnamiError {
    #[error("set {PASSWORD}, or {ALLOW_NONE}=yes to let everybody read and write")]
    NoPassword,
    #[error("ETCD_START_FROM_SNAPSHOT is not supported: first run `etcdutl snapshot restore FILE --data-dir {0}`")]
    Snapshot(String),
}

/// Replaces Bitnami's variables and defaults by the variables of flags. Returns root's password, which no flag takes.
pub(super) fn translate(
    command_line: &Values,
    environment: &mut Vec<(String, String)>,
) -> Result<Option<Password>, BitnamiError> {
    let is_meant = environment.iter().any(|(name, _)| [ALLOW_NONE, PASSWORD, PASSWORD_FILE].contains(&name.as_str()));
    let mut settings = Settings { command_line, environment };
    let Some(root) = settings.variable(IMAGE_ROOT).filter(|_| is_meant).map(PathBuf::from) else { return Ok(None) };

    for (name, value) in settings.environment.clone() {
        if let Some(rest) = name.strip_prefix("ETCD_CFG_").filter(|_| !value.is_empty()) {
            settings.take(&name);
            settings.set(format!("ETCD_{rest}"), &value);
        }
    }
    if root.join(CONFIG_FILE).is_file() {
        settings.set_default(&flags::CONFIG_FILE, &root.join(CONFIG_FILE).to_string_lossy());
    }

    if !settings.has(&flags::CONFIG_FILE) {
        settings.set_default(&flags::LISTEN_CLIENT_URLS, "http://0.0.0.0:2379");
        settings.set_default(&flags::ADVERTISE_CLIENT_URLS, "http://127.0.0.1:2379");
        if !command_line.is_given(&flags::DATA_DIR) {
            settings.choose_data_dir(&root)?;
        }
    }
    settings.require_password()
}

struct Settings<'a> {
    command_line: &'a Values,
    environment: &'a mut Vec<(String, String)>,
}

impl Settings<'_> {
    /// Chooses between Bitnami's folder, which that image uses in spite of `ETCD_DATA_DIR`, and the one that Kvorum
    /// uses without Bitnami's settings. Data in either must not be left behind, and new data belong on a volume.
    fn choose_data_dir(&mut self, root: &Path) -> Result<(), BitnamiError> {
        let bitnami = root.join(DATA_DIR).to_string_lossy().into_owned();
        let name = self.variable(&variable_of(flags::NAME.name)).unwrap_or_else(|| self.command_line.get(&flags::NAME));
        let (preferred, other) = match self.variable(&variable_of(flags::DATA_DIR.name)) {
            Some(given) => (given, bitnami),
            None => (bitnami, format!("{name}.etcd")),
        };

        let device = |path: &Path| nearest_existing(path).metadata().ok().map(|found| found.dev());
        let rank = |path: &Path| (may_have_member(path), check_writable(path).is_ok(), device(path) != device(root));
        let chosen = if rank(other.as_ref()) > rank(preferred.as_ref()) { other } else { preferred };
        if self.is_yes("ETCD_START_FROM_SNAPSHOT") && !may_have_member(chosen.as_ref()) {
            return Err(BitnamiError::Snapshot(chosen));
        }
        self.set(variable_of(flags::DATA_DIR.name), &chosen);
        Ok(())
    }

    fn require_password(&mut self) -> Result<Option<Password>, BitnamiError> {
        let password = self.take(PASSWORD);
        let file = self.take(PASSWORD_FILE);
        if password.is_some() || file.is_some() {
            self.set_default(&flags::REQUIRE_AUTH, "true");
        }
        if let Some(file) = file {
            self.set_default(&flags::ROOT_PASSWORD_FILE, &file);
        }

        // Bitnami's image insists on a decision only if the container has no command of its own.
        let has_command = !self.command_line.arguments.is_empty() || is_started_as_etcd();
        if !(self.has(&flags::REQUIRE_AUTH) || self.is_yes(ALLOW_NONE) || has_command) {
            return Err(BitnamiError::NoPassword);
        }
        Ok(password.map(Password))
    }

    fn variable(&self, name: &str) -> Option<String> {
        self.environment.iter().find(|(known, value)| known == name && !value.is_empty()).map(|found| found.1.clone())
    }

    fn is_yes(&self, name: &str) -> bool {
        self.variable(name).is_some_and(|value| ["1", "yes", "true"].contains(&value.to_lowercase().as_str()))
    }

    fn has(&self, flag: &Flag) -> bool {
        self.command_line.is_given(flag) || self.variable(&variable_of(flag.name)).is_some()
    }

    fn take(&mut self, name: &str) -> Option<String> {
        let value = self.variable(name);
        self.environment.retain(|(known, _)| known != name);
        value
    }

    fn set(&mut self, name: String, value: &str) {
        self.take(&name);
        self.environment.push((name, value.to_owned()));
    }

    fn set_default(&mut self, flag: &Flag, value: &str) {
        if !self.has(flag) {
            self.set(variable_of(flag.name), value);
        }
    }
}

/// A folder that this user may not read counts too, so that the start fails instead of serving an empty store.
fn may_have_member(data_dir: &Path) -> bool {
    data_dir.is_dir() && data_dir.join("member").try_exists().unwrap_or(true)
}
