//! Stops a member whose data are not those of its cluster: its data directory was emptied, replaced by an older copy, or
//! restored without the others. With its vote, others could elect a leader that lacks acknowledged writes. Messages reveal
//! this. A note in the folder of a member that lost data keeps a supervisor from starting it again. See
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
    sender_id: MemberId,
    members: &Membership,
    member_directory: &Path,
) -> String {
    let sender = members.describe(sender_id);
    let directory = quote(&*member_directory.to_string_lossy());
    let own = members.members.get(&member_id).cloned();
    let replace = replace_member(&own.unwrap_or_else(|| Member { id: member_id, ..Member::default() }));
    match loss {
        DataLoss::Here { confirmed, last } => format!(
            "data loss: this member confirmed log entries up to {confirmed}, as {sender} knows, but its log ends at {last}: \
             {directory} was emptied or replaced by an older copy. To continue, {replace}. If no majority is left, \
             start the member with the newest data with --force-new-cluster, and add the others again"
        ),
        DataLoss::RestoredAlone { confirmed } => format!(
            "restored without the others: {directory} is as a restore left it, but {sender} has run on since an earlier restore \
             from the same snapshot, and knows that this member had log entries up to {confirmed}. To restore the cluster, \
             stop all members, restore the others too, and start this member again. To keep the cluster's data, {replace}"
        ),
        DataLoss::AtTheLeader { index } => format!(
            "data loss in the cluster: the leader {sender} lacks the committed log entry {index}, which this member has, \
             because other members run with emptied or older data directories. Keep {directory}, and make a copy before \
             anything else. Then stop the others, start this member with --force-new-cluster, and add the others again with \
             empty data directories. If the others have the data that you want, {replace}"
        ),
        DataLoss::OtherHistory { own, other } => format!(
            "data of another history: {directory} is of the history {own}, the leader {sender} of {other}. Only some members \
             were restored, or not from the same point. Keep a copy of this directory, which may have newer writes. To restore \
             the cluster, stop all members, and run `kvorumutl snapshot restore` with the same snapshot and flags for each. To \
             keep the leader's data, or if the others were restored with this member but ran as etcd or an earlier release \
             before its first start, {replace}"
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
