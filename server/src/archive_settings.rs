//! Checks the settings of the archive, for a start, for `kvorum --check`, and for the parser of variables. Nothing here
//! writes to the store or contacts a bucket.

use std::path::{Component, Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Context, bail};
use kvorum_archive::encryption::{self, Identities, Recipients};
use kvorum_archive::location::{Access, Location};
use kvorum_config::Config;
use kvorum_member::archive::Destination;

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
