//! Stops a member that lost confirmed data, because its data directory was emptied or replaced by an older copy. It
//! must not take part in its cluster: with its vote, others could elect a leader that lacks acknowledged writes. The
//! leader's messages reveal such a loss. A note in the member's folder keeps a supervisor from starting it again. See
//! `docs/problems/lost-data.md`.

use std::io;
use std::path::Path;

use kvorum_api::MemberId;
use kvorum_disk::file::{FileSystem, OpenMode, read_whole};
use kvorum_node::DataLoss;
use kvorum_store::{Member, Membership};

use kvorum_base::golang::quote;
use kvorum_cluster::bootstrap::replace_member;

/// File name of the note, next to the log and the backend.
const NOTE: &str = "data-loss";

/// Describes the loss and the remedy to an operator.
pub fn describe(
    loss: DataLoss,
    member_id: MemberId,
    leader_id: MemberId,
    members: &Membership,
    member_directory: &Path,
) -> String {
    let leader = members.describe(leader_id);
    let directory = quote(&*member_directory.to_string_lossy());
    match loss {
        DataLoss::Here { confirmed, last } => {
            let own = members.members.get(&member_id).cloned();
            let own = own.unwrap_or_else(|| Member { id: member_id, ..Member::default() });
            format!(
                "data loss: this member confirmed log entries up to {confirmed} to the leader {leader}, but its log ends at \
                 {last}: {directory} was emptied or replaced by an older copy. To continue, {}",
                replace_member(&own)
            )
        }
        DataLoss::AtTheLeader { index } => format!(
            "data loss in the cluster: the leader {leader} lacks the committed log entry {index}, which this member has, \
             because other members run with emptied or older data directories. Keep {directory}, and make a copy before \
             anything else. Then stop the others, start this member with --force-new-cluster, and add the others again with \
             empty data directories"
        ),
    }
}

/// Writes a note that keeps the member from starting again with this data.
pub fn write_note(file_system: &dyn FileSystem, member_directory: &Path, description: &str) -> io::Result<()> {
    let file = file_system.open(&member_directory.join(NOTE), OpenMode::CreateEmpty)?;
    file.write_at(0, description.as_bytes())?;
    file.sync_all()?;
    file_system.sync_directory(member_directory)
}

/// Reads the note, if an earlier run left one.
pub fn read_note(file_system: &dyn FileSystem, member_directory: &Path) -> io::Result<Option<String>> {
    let path = member_directory.join(NOTE);
    if !file_system.exists(&path)? {
        return Ok(None);
    }
    let note = read_whole(&*file_system.open(&path, OpenMode::Read)?)?;
    Ok(Some(String::from_utf8_lossy(&note).into_owned()))
}

/// Removes the note, because the member starts a new cluster from the data it has.
pub fn remove_note(file_system: &dyn FileSystem, member_directory: &Path) -> io::Result<()> {
    match file_system.remove_file(&member_directory.join(NOTE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| file_system.sync_directory(member_directory)),
    }
}
