//! Prepares a member's files, and puts them into its data directory. Data that are in the way are
//! moved aside, never deleted.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt as _, symlink};
use std::path::Path;

use anyhow::{Context as _, ensure};
use kvorum_authority::folder::{self, Folder, MemberCertificate};
use kvorum_authority::issuing::{DAY, Subject};
use kvorum_authority::keyring::Keyring;
use kvorum_authority::records::{Record, Records};
use kvorum_config::SavedFiles;
use kvorum_disk::directory::{MemberPaths, aside};
use kvorum_disk::{Marker, MemberFiles, RealFileSystem};
use kvorum_member::integrity::unix_seconds;
use kvorum_net::certs_dir::{CertsDir, default_of_tools};

use super::identity::Identity;
use super::settings;

/// The folder of the data directory in which the files are prepared. The next attempt removes what an interrupted one
/// has left.
const STAGING: &str = ".setup";

const OWNER_ONLY: u32 = 0o700;

/// Whether a member has stored anything in the data directory.
pub fn has_data(files: &SavedFiles) -> bool {
    fs::read_dir(MemberPaths::new(&files.data_dir, None).member).is_ok_and(|mut entries| entries.next().is_some())
}

/// The files of a new member, until they are installed. Dropping this value removes them.
pub struct Staged(pub SavedFiles);

impl Staged {
    pub fn begin(target: &SavedFiles) -> anyhow::Result<Self> {
        let path = target.data_dir.join(STAGING);
        remove_folder(&path)?;
        create_folder(&path)?;
        Ok(Self(SavedFiles::in_directory(path)))
    }

    /// Writes the certificates and the settings. `cluster_token` is the `--initial-cluster-token` of a new cluster.
    /// The member will propose `records`, and all revocations that this machine knows: after a restore, the cluster may
    /// lack them.
    pub fn write(
        &self,
        target: &SavedFiles,
        identity: &Identity,
        keyring: &Keyring,
        cluster_token: Option<&str>,
        mut records: Vec<Record>,
    ) -> anyhow::Result<Folder> {
        let Identity { name, address } = identity;
        let certs = Folder(self.0.certs.clone());
        create_folder(certs.0.path())?;
        certs.write_keyring(keyring)?;

        records.extend(Folder(target.certs.clone()).revoked()?.into_iter().map(Record::Revoked));
        certs.write_pending_records(&records)?;
        certs.write_trust(keyring, &Records(records))?;

        // The start renews this certificate, for the lifetime in the member's settings.
        let subject = Subject::member_at([address.host.as_str()]);
        certs.renew(keyring, &MemberCertificate { name: name.to_owned(), subject, lifetime: DAY })?;
        folder::write(&certs.0.endpoints(), address.client_url() + "\n")?;

        folder::write(
            &self.0.settings,
            settings::text(name, address, cluster_token, settings::read(target)?.as_deref()),
        )?;
        Ok(certs)
    }

    /// Moves the files into the data directory, on which no member may run. The data come last, so that they never
    /// stand there without the settings that protect them.
    pub fn install(self, target: &SavedFiles) -> anyhow::Result<()> {
        let places = MemberPaths::new(&target.data_dir, None);
        // A keyring may be the last copy of its cluster's authority.
        let keyring_in = |files: &SavedFiles| folder::read(&files.certs.keyring());
        let has_other_keyring = keyring_in(target)?.is_some() && keyring_in(target)? != keyring_in(&self.0)?;
        if has_data(target) || has_other_keyring {
            let is_free = |time: &u64| !aside::folder(aside::parent(&places), *time).exists();
            let time = (unix_seconds()..).find(is_free).expect("a directory has an end");
            let kept = SavedFiles::in_directory(aside::folder(aside::parent(&places), time));
            create_folder(&kept.data_dir)?;
            aside::move_member(&RealFileSystem, &places, time)?;
            rename_if_exists(target.certs.path(), kept.certs.path())?;
            if target.settings.exists() {
                fs::copy(&target.settings, &kept.settings)?;
            }
            eprintln!("Moved the former files to {}. Delete that once you trust the cluster.", kept.data_dir.display());
        }
        let markers = MemberFiles::real(places.clone());
        markers.remove(Marker::Repair).and_then(|()| markers.remove(Marker::ClusterExists))?;

        remove_folder(target.certs.path())?;
        rename_if_exists(self.0.certs.path(), target.certs.path())?;
        rename_if_exists(&self.0.settings, &target.settings)?;
        rename_if_exists(&MemberPaths::new(&self.0.data_dir, None).member, &places.member)
    }
}

impl Drop for Staged {
    fn drop(&mut self) {
        // The next attempt removes what is left.
        drop(fs::remove_dir_all(&self.0.data_dir));
    }
}

/// Lets `kvorumctl` find this member's credentials for root. The member works without that, so a failure only warns.
/// Only the machine's service takes the link from another member, which scheduled backups may rely on.
pub fn link_for_tools(files: &SavedFiles, is_service: bool) {
    let link = || {
        let link = default_of_tools().context("there is no home directory")?.path().to_owned();
        fs::create_dir_all(link.parent().expect("the link is in a folder"))?;
        if link.is_symlink() {
            let other = fs::canonicalize(&link).ok().filter(|other| CertsDir::new(other).keyring().exists());
            if let Some(other) = other.filter(|_| !is_service) {
                ensure!(other == fs::canonicalize(files.certs.path())?, "by itself it uses {}", other.display());
            }
            fs::remove_file(&link)?;
        }
        symlink(std::path::absolute(files.certs.path())?, &link).with_context(|| link.display().to_string())
    };
    if let Err(error) = link() {
        eprintln!("Warning: give kvorumctl --certs-dir {}, because {error:#}", files.certs.path().display());
    }
}

pub fn create_folder(path: &Path) -> anyhow::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(OWNER_ONLY).create(path).with_context(|| path.display().to_string())
}

fn remove_folder(path: &Path) -> anyhow::Result<()> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error).context(path.display().to_string()),
        _ => Ok(()),
    }
}

/// Renames durably.
fn rename_if_exists(from: &Path, to: &Path) -> anyhow::Result<()> {
    if !from.exists() {
        return Ok(());
    }
    let rename = || fs::rename(from, to).and_then(|()| fs::File::open(to.parent().expect("not the root"))?.sync_all());
    rename().with_context(|| to.display().to_string())
}
