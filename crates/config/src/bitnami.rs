//! Lets Kvorum's container image take the settings of Bitnami's etcd image, whose scripts read further variables and
//! have other defaults. They apply only inside the image, and only with one of the variables that Bitnami's requires.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use kvorum_base::golang::io_error_text;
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

/// The variables whose value may stand in the file that `NAME_FILE` names, as far as they matter to Kvorum.
/// [`PASSWORD_FILE`] becomes a flag instead.
#[rustfmt::skip]
const FROM_FILES: &[&str] = &[
    ALLOW_NONE, "ETCD_ADVERTISE_CLIENT_URLS", "ETCD_AUTO_TLS", "ETCD_CERT_FILE", "ETCD_CLIENT_CERT_AUTH",
    "ETCD_INITIAL_ADVERTISE_PEER_URLS", "ETCD_INITIAL_CLUSTER", "ETCD_INITIAL_CLUSTER_TOKEN", "ETCD_KEY_FILE",
    "ETCD_LISTEN_CLIENT_URLS", "ETCD_LISTEN_PEER_URLS", "ETCD_LOG_LEVEL", "ETCD_NAME", "ETCD_PEER_AUTO_TLS",
    "ETCD_START_FROM_SNAPSHOT", "ETCD_TRUSTED_CA_FILE",
];

/// What follows `ETCD_CFG_` is a key of the configuration file. These keys of its TLS sections differ from their flags.
const TLS_KEYS: &[(&str, Flag)] = &[
    ("CLIENT_ALLOWED_HOSTNAME", flags::CLIENT_CERT_ALLOWED_HOSTNAME.flag),
    ("CLIENT_AUTO_TLS", flags::AUTO_TLS.flag),
    ("CLIENT_CERT_FILE", flags::CERT_FILE.flag),
    ("CLIENT_CLIENT_CERT_AUTH", flags::CLIENT_CERT_AUTH.flag),
    ("CLIENT_KEY_FILE", flags::KEY_FILE.flag),
    ("CLIENT_TRUSTED_CA_FILE", flags::TRUSTED_CA_FILE.flag),
    ("PEER_ALLOWED_CN", flags::PEER_CERT_ALLOWED_CN.flag),
    ("PEER_ALLOWED_HOSTNAME", flags::PEER_CERT_ALLOWED_HOSTNAME.flag),
];

const DATA_DIR: &str = "bitnami/etcd/data";
const CONFIG_FILE: &str = "opt/bitnami/etcd/conf/etcd.yaml";

#[derive(Debug, thiserror::Error)]
pub(super) enum BitnamiError {
    #[error("set {PASSWORD}, or {ALLOW_NONE}=yes to let everybody read and write")]
    NoPassword,
    #[error("{variable}: cannot read {path}: {reason}. Correct the file, or unset the variable")]
    File { variable: String, path: String, reason: String },
    #[error("ETCD_START_FROM_SNAPSHOT is not supported: first run `etcdutl snapshot restore FILE --data-dir {0}`")]
    Snapshot(String),
}

/// Root's password from Bitnami's variables, and the conditions that those variables set for a start.
#[derive(Default)]
pub(super) struct Demands {
    pub root_password: Option<Password>,
    /// Bitnami's image would restore a snapshot into an empty data directory.
    needs_data: bool,
}

impl Demands {
    /// Refuses a data directory that would leave the store empty.
    pub fn check_data_dir(&self, data_dir: String) -> Result<(), BitnamiError> {
        if self.needs_data && Contents::of(data_dir.as_ref()) == Contents::Nothing {
            return Err(BitnamiError::Snapshot(data_dir));
        }
        Ok(())
    }
}

/// Replaces Bitnami's variables and defaults by the variables of flags.
pub(super) fn translate(
    command_line: &Values,
    environment: &mut Vec<(String, String)>,
) -> Result<Demands, BitnamiError> {
    let mut settings = Settings { command_line, environment };
    let required = [ALLOW_NONE, &format!("{ALLOW_NONE}_FILE"), PASSWORD, PASSWORD_FILE];
    let is_meant = required.iter().any(|name| settings.variable(name).is_some());
    let Some(root) = settings.variable(IMAGE_ROOT).filter(|_| is_meant).map(PathBuf::from) else {
        return Ok(Demands::default());
    };

    FROM_FILES.iter().try_for_each(|name| settings.read_from_file(name))?;
    let is_flag = |name: &String| command_line.arguments.iter().any(|given| variable_of(given.flag.name) == *name);
    for (name, value) in settings.environment.clone() {
        let translated = name.strip_prefix("ETCD_CFG_").map(variable_of_key);
        if let Some(translated) = translated.filter(|translated| !value.is_empty() && !is_flag(translated)) {
            settings.take(&name);
            settings.set(translated, &value);
        }
    }
    if root.join(CONFIG_FILE).is_file() {
        settings.set_default(&flags::CONFIG_FILE, &root.join(CONFIG_FILE).to_string_lossy());
    }

    // Bitnami's image insists on a decision only if the container has no command of its own.
    let demands = settings.take_demands();
    let has_decided = settings.has(&flags::REQUIRE_AUTH) || settings.is_yes(ALLOW_NONE);
    if !has_decided && command_line.arguments.is_empty() && !is_started_as_etcd() {
        return Err(BitnamiError::NoPassword);
    }
    if settings.has(&flags::CONFIG_FILE) {
        return Ok(demands);
    }

    if has_decided {
        settings.set_default(&flags::LISTEN_CLIENT_URLS, "http://0.0.0.0:2379");
    }
    settings.set_default(&flags::ADVERTISE_CLIENT_URLS, "http://127.0.0.1:2379");
    demands.check_data_dir(settings.choose_data_dir(&root))?;
    Ok(demands)
}

fn variable_of_key(key: &str) -> String {
    match TLS_KEYS.iter().find(|(known, _)| *known == key) {
        Some((_, flag)) => variable_of(flag.name),
        None => format!("ETCD_{key}"),
    }
}

struct Settings<'a> {
    command_line: &'a Values,
    environment: &'a mut Vec<(String, String)>,
}

impl Settings<'_> {
    /// Chooses between Bitnami's folder, which that image uses in spite of `ETCD_DATA_DIR`, and the one that Kvorum
    /// uses without Bitnami's settings. Data in either must not be left behind, and new data belong on a volume. The
    /// start fails if that volume is not writable.
    fn choose_data_dir(&mut self, root: &Path) -> String {
        if self.command_line.is_given(&flags::DATA_DIR) {
            return self.command_line.get(&flags::DATA_DIR);
        }
        let bitnami = root.join(DATA_DIR).to_string_lossy().into_owned();
        let name = self.variable(&variable_of(flags::NAME.name)).unwrap_or_else(|| self.command_line.get(&flags::NAME));
        let given = self.variable(&variable_of(flags::DATA_DIR.name));
        let own = given.clone().unwrap_or_else(|| format!("{name}.etcd"));

        let device = |path: &Path| nearest_existing(path).metadata().ok().map(|found| found.dev());
        let rank = |path: &Path| (Contents::of(path), device(path) != device(root), check_writable(path).is_ok());
        // If both directories have data, Kvorum's wins: earlier releases wrote only there.
        let is_own = Contents::of(own.as_ref()) == Contents::Member
            || (rank(own.as_ref()), given.is_some()) > (rank(bitnami.as_ref()), false);
        let chosen = if is_own { own } else { bitnami };
        self.set(variable_of(flags::DATA_DIR.name), &chosen);
        chosen
    }

    /// Bitnami's image goes on without a file that it cannot read, and so without the TLS that the file asks for. White
    /// space around a value is invisible in an editor, but would give a member another cluster id than its peers.
    fn read_from_file(&mut self, name: &str) -> Result<(), BitnamiError> {
        let variable = format!("{name}_FILE");
        let Some(path) = self.take(&variable) else { return Ok(()) };
        let text = std::fs::read_to_string(&path).map_err(|error| io_error_text(&error));
        let reason = match text.as_deref().map(|text| text.trim_start_matches('\u{feff}').trim()) {
            Ok("") => "it is empty".to_owned(),
            Ok(value) => {
                self.set(name.to_owned(), value);
                return Ok(());
            }
            Err(reason) => reason.clone(),
        };
        Err(BitnamiError::File { variable, path, reason })
    }

    fn take_demands(&mut self) -> Demands {
        let root_password = self.take(PASSWORD).map(Password);
        let file = self.take(PASSWORD_FILE);
        if root_password.is_some() || file.is_some() {
            self.set_default(&flags::REQUIRE_AUTH, "true");
        }
        if let Some(file) = file {
            self.set_default(&flags::ROOT_PASSWORD_FILE, &file);
        }
        Demands { root_password, needs_data: self.is_yes("ETCD_START_FROM_SNAPSHOT") }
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

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Contents {
    Nothing,
    /// A start fails on such a folder, instead of serving an empty store from another one.
    Unreadable,
    Member,
}

impl Contents {
    fn of(data_dir: &Path) -> Self {
        match data_dir.join("member").metadata().map_err(|error| error.kind()) {
            Ok(_) => Self::Member,
            Err(ErrorKind::NotFound | ErrorKind::NotADirectory) => Self::Nothing,
            Err(_) => Self::Unreadable,
        }
    }
}
