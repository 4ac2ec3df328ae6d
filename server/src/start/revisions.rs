//! Prepares a restored member to continue above the revisions and terms of earlier histories.

use kvorum_base::clock::MemberTime;
use kvorum_config::Config;
use kvorum_disk::MemberFiles;
use kvorum_member::core::Core;
use kvorum_replica::restore::{OwedJump, Revisions, keep_term_rising};

use crate::start::{StartError, recovery};

pub(super) fn continue_above_earlier_histories(config: &Config, core: &Core) -> Result<(), StartError> {
    let revisions = Revisions::read(&MemberFiles::real(config.member_paths())).map_err(StartError::of)?;
    let started = recovery::since_epoch().saturating_sub(core.now() - MemberTime::START);
    let owed = OwedJump::at_start(revisions, &core.reader, started);

    let mut raft = core.raft();
    keep_term_rising(raft.consensus_mut(), &core.reader, owed.is_some(), started);
    if let Some(owed) = owed {
        raft.owe_jump(owed);
    }
    Ok(())
}
