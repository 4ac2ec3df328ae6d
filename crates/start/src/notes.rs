//! The notes that a member leaves in marker files: about a repair, about lost data, and about its flags.

use kvorum_cluster::repair::RepairNote;
use kvorum_cluster::rollback::RollbackNote;
use kvorum_cluster::survey::{Resumption, Ticket};
use kvorum_disk::{DiskError, Marker, MemberFiles, Stored};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The record of the member's last repair. A damaged record counts as missing.
pub fn repair(files: &MemberFiles) -> Result<Option<RepairNote>, DiskError> {
    Ok(read_json(files, Marker::Repair)?.intact())
}

pub fn save_repair(files: &MemberFiles, note: &RepairNote) -> Result<(), DiskError> {
    write_json(files, Marker::Repair, note)
}

/// Records that no repair is pending, because the member has a usable log.
pub fn finish_repair(files: &MemberFiles) -> Result<(), DiskError> {
    let pending = repair(files)?.filter(|note| note.pending.is_some());
    pending.map_or(Ok(()), |note| save_repair(files, &RepairNote { pending: None, ..note }))
}

/// The reason why an earlier run has found these data to be wrong, if it has.
pub fn data_loss(files: &MemberFiles) -> Result<Option<String>, DiskError> {
    Ok(match files.read(Marker::DataLoss)? {
        Stored::Missing => None,
        Stored::Intact(reason) if !reason.is_empty() => Some(String::from_utf8_lossy(&reason).into_owned()),
        Stored::Intact(_) | Stored::Damaged => Some(format!(
            "data loss: {} blocks this start; see the log output from when it was created",
            files.path(Marker::DataLoss).display()
        )),
    })
}

/// Keeps the member from starting again on these data.
pub fn save_data_loss(files: &MemberFiles, reason: &str) -> Result<(), DiskError> {
    files.write(Marker::DataLoss, reason.as_bytes())
}

/// Whether the disk is an older copy, or was one. If the note is damaged, and the data are marked as lost, they still
/// count as an older copy, and get the ticket `spare`.
pub fn rollback(files: &MemberFiles, spare: Ticket) -> Result<Option<RollbackNote>, DiskError> {
    Ok(match read_json(files, Marker::Rollback)? {
        Stored::Damaged => data_loss(files)?.map(|reason| RollbackNote::Waiting { ticket: spare, reason }),
        stored => stored.intact(),
    })
}

/// Records that the disk is an older copy. The caller must then [save the loss](save_data_loss), even after an error.
/// In the other order, a crash would keep the member out for good.
pub fn save_older_copy(files: &MemberFiles, ticket: Ticket, reason: &str) -> Result<(), DiskError> {
    let note = RollbackNote::Waiting { ticket, reason: reason.to_owned() };
    // A full disk still takes an empty file, which is enough for a later start.
    write_json(files, Marker::Rollback, &note).inspect_err(|_| drop(files.create_empty(Marker::Rollback)))
}

/// The conditions on which the member has last returned from an older copy of its disk.
pub fn resumption(files: &MemberFiles) -> Result<Option<Resumption>, DiskError> {
    Ok(match read_json(files, Marker::Rollback)? {
        Stored::Intact(RollbackNote::Resumed(resumption)) => Some(resumption),
        _ => None,
    })
}

/// Lets later starts use the data, on these conditions. After a crash in between, the member waits again.
pub fn save_resumption(files: &MemberFiles, resumption: &Resumption) -> Result<(), DiskError> {
    files.remove(Marker::DataLoss)?;
    write_json(files, Marker::Rollback, &RollbackNote::Resumed(resumption.clone()))
}

/// Removes the notes of lost data, for a member that forces a new cluster.
pub fn forget_loss(files: &MemberFiles) -> Result<(), DiskError> {
    files.remove(Marker::DataLoss).and_then(|()| files.remove(Marker::Rollback))
}

/// Records whether the member runs with `--force-new-cluster`, so that its next start can tell a leftover flag from a
/// new order. A member that obeys the flag calls this once its new cluster is durable, and any other before it opens
/// its log.
pub fn record_force_flag(files: &MemberFiles, is_given: bool) -> Result<(), DiskError> {
    if is_given { files.write(Marker::ForceUsed, &[]) } else { files.remove(Marker::ForceUsed) }
}

pub(crate) fn read_json<T: DeserializeOwned>(files: &MemberFiles, marker: Marker) -> Result<Stored<T>, DiskError> {
    Ok(files.read(marker)?.parsed(|json| serde_json::from_slice(&json).ok()))
}

pub(crate) fn write_json(files: &MemberFiles, marker: Marker, note: &impl Serialize) -> Result<(), DiskError> {
    files.write(marker, &serde_json::to_vec(note).expect("plain fields always serialize"))
}
