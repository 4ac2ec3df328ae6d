//! The archive at a start. Nothing here writes to the store, and a store that does not answer never keeps a cluster from
//! starting.

use kvorum_archive::Origin;
use kvorum_archive::location::{Access, Location};
use kvorum_config::Config;

use crate::member::archived_data::ArchiveQuestion;
use crate::member::core::Core;
use crate::start::StartError;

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
