//! The archive at a start, and the checks of its settings that `kvorum --check` shares. Nothing here writes to the store
//! or contacts a bucket: a store that does not answer must not keep a cluster from starting.

use std::path::{Component, Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

use kvorum_archive::Origin;
use kvorum_archive::encryption::{self, Identities, Recipients};
use kvorum_archive::location::{Access, Location};
use kvorum_config::Config;

use crate::member::archive_thread::Destination;
use crate::member::core::Core;

/// How long the checks wait for a folder, which may be on a network file system that hangs.
const FOLDER_TIME_MAX: Duration = Duration::from_secs(5);

/// `None` without `--archive`.
pub fn destination(config: &Config) -> Result<Option<Destination>, String> {
    let Some(archive) = &config.archive else { return Ok(None) };
    let refused = |reason: &dyn std::fmt::Display| format!("--archive: {reason}");
    let location = Location::parse(&archive.location).map_err(|error| refused(&error))?;
    if let Some(folder) = location.folder().map(Path::to_owned) {
        let own = [("--data-dir", config.files.data_dir.clone()), ("--wal-dir", config.effective_wal_dir())];
        let (sender, checked) = mpsc::channel();
        let check = move || drop(sender.send(check_folder(&folder, &own)));
        std::thread::Builder::new().name("archive".to_owned()).spawn(check).map_err(|error| refused(&error))?;
        checked.recv_timeout(FOLDER_TIME_MAX).unwrap_or(Ok(())).map_err(|reason| refused(&reason))?;
    }
    let recipients = Recipients::load(&archive.recipients).map_err(|error| format!("--archive-recipient: {error}"))?;
    let objects =
        location.open(&Access::from_environment(archive.instance_credentials)).map_err(|error| refused(&error))?;
    let cipher = encryption::cipher(recipients, Identities::default());
    Ok(Some(Destination { location, objects, cipher, retention: archive.retention }))
}

/// The mark of a restore or a forced new cluster. The latter is written here, so that the member never continues the
/// timeline of the cluster that it has left.
pub fn origin(config: &Config, core: &Core) -> Result<Option<Origin>, String> {
    if config.cluster.force_new_cluster {
        let (index, term) = {
            let raft = core.raft();
            (raft.consensus().last_index(), raft.consensus().term())
        };
        Origin::Forced { index, term }.write(&config.member_dir()).map_err(|error| error.to_string())?;
    }
    Origin::read(&config.member_dir()).map_err(|error| error.to_string())
}

fn check_folder(folder: &Path, own: &[(&str, PathBuf)]) -> Result<(), String> {
    let (shown, archive) = (folder.display(), resolved(folder));
    for (flag, path) in own {
        let own = resolved(path);
        if archive.starts_with(&own) {
            return Err(format!(
                "{shown} is inside {flag}, and would be lost with it; choose a folder on another disk"
            ));
        } else if own.starts_with(&archive) {
            return Err(format!("{shown} contains {flag}; choose a folder that holds only the archive"));
        }
    }
    match archive.ancestors().find(|path| path.exists()) {
        Some(existing) if !existing.is_dir() => Err(format!("{} is no directory; name a folder", existing.display())),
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
