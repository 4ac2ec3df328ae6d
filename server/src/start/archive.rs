//! What a start does about the archive (`--archive`). Nothing here writes to the archive, and an archive that does not
//! answer never keeps a cluster from starting.

use kvorum_api::kvorumpb::Misconfiguration;
use kvorum_archive::OriginMark;
use kvorum_archive::location::{Access, Location};
use kvorum_config::Config;
use kvorum_disk::{Marker, MemberFiles};
use kvorum_member::archive::ArchiveLookup;
use kvorum_member::core::Core;

use crate::start::StartError;

/// Begins to ask the archive, in the background, whether it holds data. `None` without `--archive`.
pub fn ask_for_data(config: &Config) -> Result<Option<ArchiveLookup>, StartError> {
    let Some(archive) = &config.archive else { return Ok(None) };
    let failed = |error: &dyn std::fmt::Display| StartError::new("--archive", error);
    // Open the archive separately from the archiver, whose connections belong to the archiver's own thread.
    let location = Location::parse(&archive.location).map_err(|error| failed(&error))?;
    let objects = location.open(&Access::from_environment(archive.instance_credentials));
    ArchiveLookup::ask(objects.map_err(|error| failed(&error))?).map(Some).map_err(|error| failed(&error))
}

/// Records in the member's folder at which log entry a forced new cluster begins.
///
/// This record keeps the archiver from continuing a timeline of the old cluster, even if that timeline has no history
/// name to tell the two clusters apart. The record is also written without `--archive`, which may be added later.
pub fn mark_as_forced(config: &Config, core: &Core) -> Result<(), StartError> {
    let (index, term) = {
        let raft = core.raft();
        (raft.consensus().last_index(), raft.consensus().term())
    };
    OriginMark::Forced { index, term }.write(&config.member_dir()).map_err(StartError::of)
}

/// Reads where the member's history comes from. The archive works without that record: members that join after a
/// restore never have it.
pub fn read_origin(config: &Config) -> Option<OriginMark> {
    OriginMark::read(&config.member_dir()).unwrap_or_else(|error| {
        tracing::warn!(
            %error,
            "cannot read the file member/archive-origin. It holds no keys, so the member starts without it. Check the \
             disk and the file's permissions; if the file is damaged, delete it"
        );
        None
    })
}

/// Remembers that the member has an archive, or reports that it no longer has one. That happens unnoticed after a
/// restore on new machines, whose settings were written anew.
pub fn check_continuity(config: &Config) -> Option<Misconfiguration> {
    let files = MemberFiles::real(config.member_paths());
    if config.archive.is_some() {
        // The file only serves a warning, so the member starts without it.
        drop(files.create_empty(Marker::Archived));
        return None;
    }
    if !files.has(Marker::Archived).unwrap_or(false) {
        return None;
    }

    let problem = "the continuous backup has ended: these data were restored from an archive or written to one, but \
                   --archive is not set";
    let remedy = "set --archive (KVORUM_ARCHIVE) on all members. If the cluster needs no archive, run `kvorumutl \
                  discard archived --data-dir DIR` where each member runs, and restart it";
    tracing::warn!(for_why = false, hint = remedy, "{problem}");
    Some(Misconfiguration { problem: problem.to_owned(), remedy: remedy.to_owned() })
}
