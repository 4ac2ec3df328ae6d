//! The names of the files in the folder of `--certs-dir`, which `kvorumutl certs` writes and members and tools read.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use kvorum_base::shell;

/// Only certificates of members are valid for this name, and the peer port asks for it. One authority signs for both
/// ports, so a user could otherwise act as a member.
pub const MEMBER_MARK: &str = "member.kvorum.invalid";

/// The name of every authority that `kvorumutl certs` makes begins with this, so each certificate that it signs has it.
pub const AUTHORITY_PREFIX: &str = "kvorum-ca-";

/// Where `kvorumctl` looks for credentials if no flag names any. `kvorum init` and `kvorum join` put a link there.
pub fn default_of_tools() -> Option<CertsDir> {
    let given = std::env::var_os("XDG_CONFIG_HOME").map(PathBuf::from).filter(|path| path.is_absolute());
    let settings = given.or_else(|| Some(std::env::home_dir()?.join(".config")))?;
    Some(CertsDir::new(settings.join("kvorum/certs")))
}

/// Whom a certificate is for. `Display` is the name of its files without the extension.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Holder {
    Member(String),
    User(String),
}

impl Holder {
    pub fn name(&self) -> &str {
        let (Self::Member(name) | Self::User(name)) = self;
        name
    }

    fn of_certificate_file(file_name: &str) -> Option<Self> {
        match file_name.strip_suffix(".crt")?.split_once('-')? {
            ("member", name) => Some(Self::Member(name.to_owned())),
            ("user", name) => Some(Self::User(name.to_owned())),
            _ => None,
        }
    }
}

impl fmt::Display for Holder {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Member(name) => write!(formatter, "member-{name}"),
            Self::User(name) => write!(formatter, "user-{name}"),
        }
    }
}

/// A folder of certificates. It may hold only the files that one machine needs.
#[derive(Clone, Debug)]
pub struct CertsDir(PathBuf);

impl CertsDir {
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self(path.into())
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// The trusted authorities: two while one replaces the other.
    pub fn authorities(&self) -> PathBuf {
        self.0.join("ca.crt")
    }

    /// The key of the authority that signs. Only the folder in which certificates are made has it.
    pub fn authority_key(&self) -> PathBuf {
        self.0.join("ca.key")
    }

    /// The revocation list, which exists once a certificate was revoked.
    pub fn revocation_list(&self) -> PathBuf {
        self.0.join("ca.crl")
    }

    /// The authority with its key, in the folder of a member that issues its own certificates.
    pub fn keyring(&self) -> PathBuf {
        self.0.join("keyring.json")
    }

    /// What the client port of such a member trusts: the authorities, and the recorded certificates of earlier ones.
    pub fn trusted_clients(&self) -> PathBuf {
        self.0.join("clients.crt")
    }

    /// The client URLs of the voters, separated by commas.
    pub fn endpoints(&self) -> PathBuf {
        self.0.join("endpoints")
    }

    /// The members, in the form of `--initial-cluster`. The file exists once the cluster does.
    pub fn initial_cluster(&self) -> PathBuf {
        self.0.join("initial-cluster")
    }

    /// The folders whose revocation list applies to a file of trusted authorities, whatever its name is. If the file
    /// has an authority from `kvorumutl certs`, these are its own folder, the folder to which it links, and that of the
    /// port's `certificate`. A `ca.crl` beside another authority is not read, as in etcd.
    pub fn of_authorities(file: &Path, certificate: Option<&Path>) -> Vec<Self> {
        let Some(own) = file.parent() else { return Vec::new() };
        if !mentions_our_authority(file) {
            let folder = Self::new(own);
            return Vec::from_iter((folder.authorities() == file && folder.is_from_kvorumutl()).then_some(folder));
        }

        // Only one link is followed: the last one of a Kubernetes secret leads to a folder that each update replaces.
        let target = std::fs::read_link(file).map(|target| own.join(target));
        let mut folders: Vec<&Path> =
            [Some(file), target.as_deref().ok(), certificate].into_iter().filter_map(|path| path?.parent()).collect();
        folders.sort();
        folders.dedup();
        folders.into_iter().map(Self::new).collect()
    }

    pub fn certificate(&self, holder: &Holder) -> PathBuf {
        self.0.join(format!("{holder}.crt"))
    }

    pub fn key(&self, holder: &Holder) -> PathBuf {
        self.0.join(format!("{holder}.key"))
    }

    /// Whether `kvorumutl certs` has made this folder. Folders of other origins can have the same file names.
    pub fn is_from_kvorumutl(&self) -> bool {
        let holders = self.holders().unwrap_or_default();
        let mut paths = holders.iter().map(|holder| self.certificate(holder)).chain([self.authorities()]);
        paths.any(|path| mentions_our_authority(&path))
    }

    /// Whether this folder has files, but none that `--certs-dir` is meant for. A missing or empty folder may be a
    /// volume that is not mounted.
    pub fn is_of_other_program(&self) -> bool {
        let has_files = std::fs::read_dir(&self.0).is_ok_and(|mut entries| entries.next().is_some());
        has_files && self.holders().is_ok_and(|holders| holders.is_empty()) && !self.is_from_kvorumutl()
    }

    /// Says how to get a certificate that this folder lacks. `certs create` in a folder without the authority's key
    /// would make a second authority, which the cluster does not trust.
    pub fn remedy_for_missing(&self, holder: &Holder) -> String {
        let subject = match holder {
            Holder::Member(name) => format!("--members {}=HOST", shell::word(name)),
            Holder::User(name) => format!("--users {}", shell::word(name)),
        };
        let create = |folder: &str| format!("`kvorumutl certs create --certs-dir {} {subject}`", shell::word(folder));
        if self.authority_key().exists() {
            return format!("make the certificate with {}", create(&self.0.to_string_lossy()));
        }
        format!(
            "copy ca.crt, {holder}.crt and {holder}.key here from the folder that has the cluster's ca.key. {} makes \
             them there; for a new cluster, make the certificates of all members in one folder",
            create("FOLDER")
        )
    }

    /// Those who have a certificate here, sorted.
    ///
    /// # Errors
    /// If the folder cannot be read.
    pub fn holders(&self) -> io::Result<Vec<Holder>> {
        let mut holders = Vec::new();
        for entry in std::fs::read_dir(&self.0)? {
            holders.extend(entry?.file_name().to_str().and_then(Holder::of_certificate_file));
        }
        holders.sort();
        Ok(holders)
    }
}

/// Lists certificate files for an error text.
pub fn files_text(holders: &[Holder]) -> String {
    match holders {
        [] => "none".to_owned(),
        _ => holders.iter().map(|holder| format!("{holder}.crt")).collect::<Vec<_>>().join(", "),
    }
}

/// Whether a file has an authority that `kvorumutl certs` has made, or a certificate that such an authority has signed.
fn mentions_our_authority(file: &Path) -> bool {
    let has_prefix = |der: &[u8]| der.windows(AUTHORITY_PREFIX.len()).any(|part| part == AUTHORITY_PREFIX.as_bytes());
    std::fs::read(file).is_ok_and(|pem| crate::pem::blocks(&pem).iter().any(|block| has_prefix(&block.content)))
}
