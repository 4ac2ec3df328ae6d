//! The archive at a start, and the checks of its settings that `kvorum --check` shares. Nothing here writes to the store,
//! and a store that does not answer never keeps a cluster from starting.

use std::path::{Component, Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Context, bail};
use kvorum_archive::Origin;
use kvorum_archive::encryption::{self, Identities, Recipients};
use kvorum_archive::location::{Access, Location};
use kvorum_config::Config;

use crate::member::archive_thread::Destination;
use crate::member::archived_data::ArchiveQuestion;
use crate::member::core::Core;
use crate::start::StartError;

/// How long the checks wait for a folder, which may be on a network file system that hangs.
const FOLDER_TIME_MAX: Duration = Duration::from_secs(5);

/// `None` without `--archive`.
pub fn destination(config: &Config) -> anyhow::Result<Option<Destination>> {
    let Some(archive) = &config.archive else { return Ok(None) };
    let location = Location::parse(&archive.location).context("--archive")?;
    if let Some(folder) = location.folder().map(Path::to_owned) {
        let own = [("--data-dir", config.files.data_dir.clone()), ("--wal-dir", config.effective_wal_dir())];
        let (sender, checked) = mpsc::channel();
        let check = move || drop(sender.send(check_folder(&folder, &own)));
        std::thread::Builder::new().name("archive".to_owned()).spawn(check).context("--archive")?;
        checked.recv_timeout(FOLDER_TIME_MAX).unwrap_or(Ok(())).context("--archive")?;
    }
    let recipients = Recipients::load(&archive.recipients).context("--archive-recipient")?;
    let objects = location.open(&Access::from_environment(archive.instance_credentials)).context("--archive")?;
    let cipher = encryption::cipher(recipients, Identities::default());
    Ok(Some(Destination { location, objects, cipher, retention: archive.retention }))
}

/// Begins to ask the archive whether it holds data. `None` without `--archive`.
pub fn ask_for_data(config: &Config) -> Result<Option<ArchiveQuestion>, StartError> {
    let Some(archive) = &config.archive else { return Ok(None) };
    let failed = |error: &dyn std::fmt::Display| StartError::new("--archive", error);
    // The connections of the archiver belong to its own thread.
    let location = Location::parse(&archive.location).map_err(|error| failed(&error))?;
    let objects = location.open(&Access::from_environment(archive.instance_credentials));
    ArchiveQuestion::ask(objects.map_err(|error| failed(&error))?).map(Some).map_err(|error| failed(&error))
}

/// So that the member never continues a timeline that the cluster which it has left wrote without a name, also if it gets
/// `--archive` only later.
pub fn mark_if_forced(config: &Config, core: &Core) -> Result<(), StartError> {
    if config.cluster.force_new_cluster {
        let (index, term) = {
            let raft = core.raft();
            (raft.consensus().last_index(), raft.consensus().term())
        };
        Origin::Forced { index, term }.write(&config.member_dir()).map_err(StartError::of)?;
    }
    Ok(())
}

fn check_folder(folder: &Path, own: &[(&str, PathBuf)]) -> anyhow::Result<()> {
    let shown = folder.display();
    let archive = resolved(folder);
    for (flag, path) in own {
        let own = resolved(path);
        if archive.starts_with(&own) {
            bail!("{shown} is inside {flag}, and would be lost with it; choose a folder on another disk");
        } else if own.starts_with(&archive) {
            bail!("{shown} contains {flag}; choose a folder that holds only the archive");
        }
    }
    match archive.ancestors().find(|path| path.exists()) {
        Some(existing) if !existing.is_dir() => bail!("{} is no directory; name a folder", existing.display()),
        _ => Ok(()),
    }
}

/// The absolute path without links and `..`, also if its end does not exist yet.
fn resolved(path: &Path) -> PathBuf {
    let mut resolved = std::env::current_dir().unwrap_or_default();
    for part in path.components() {
        if part == Component::ParentDir {
            resolved.pop();
        } else {
            resolved.push(part);
            resolved = resolved.canonicalize().unwrap_or(resolved);
        }
    }
    resolved
}
