//! Stops a running member whose data are not those of its cluster: its data directory was emptied, replaced by an older
//! copy, or restored without the other members. With its vote, the cluster could elect a leader that lacks acknowledged
//! writes.
//!
//! If a restart could serve wrong data before it notices the loss again, the member also leaves a *note*, the file
//! `member/data-loss`. The note refuses later starts, for example by a supervisor. See `docs/problems/lost-data.md`.
//!
//! A member whose disk is an older copy also leaves the file `member/rollback`, and asks for a restart. That start asks
//! the other members how it can return (`start/rollback.rs`).

use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::path::Path;
use std::time::SystemTime;

use kvorum_api::MemberId;
use kvorum_cluster::rollback;
use kvorum_cluster::survey::{Resumption, Ticket};
use kvorum_cluster::verdict::{Data, Disk, Evidence, Flags, Loss, Running, Verdict};
use kvorum_disk::directory::MemberPaths;
use kvorum_disk::file::{FileSystem, OpenMode, read_whole};
use kvorum_disk::{DiskError, RealFileSystem, note};
use kvorum_node::DataLoss;

use crate::member::core::Core;

/// The name of the file in the member's folder that refuses later starts, and holds the reason.
const NOTE: &str = "data-loss";

/// The name of the file in the member's folder that holds a [`rollback::Note`].
const ROLLBACK_NOTE: &str = "rollback";

/// Collects from a running member's own state the evidence for a verdict: the decision whether the member may keep
/// serving on its data. Nothing from the peer transport is included.
pub fn evidence_of(core: &Core, flags: Flags) -> Evidence {
    let membership = core.reader.members();
    let data = Data {
        cluster_id: core.config.cluster_id,
        member_id: core.config.member_id,
        members: membership.members.clone(),
        removed: membership.removed.clone(),
        needs_conversion: false,
    };
    let first_election = core.raft().consensus().first_election();
    let running = Running {
        first_election,
        has_leader: core.leader().is_some(),
        has_served: core.lifecycle.is_ready(),
        history: core.history_name(),
        ..Running::default()
    };
    Evidence { running: Some(running), ..Evidence::of_files(flags, Disk::Data(data)) }
}

/// The evidence for deciding whether this member may keep running, after a raft message from `sender` has contradicted
/// this member's log.
pub fn evidence_of_loss(core: &Core, flags: Flags, sender: MemberId, loss: DataLoss) -> Evidence {
    let evidence = evidence_of(core, flags);
    Evidence {
        running: evidence.running.map(|running| Running { contradiction: Some((sender, loss)), ..running }),
        ..evidence
    }
}

/// Stops the member with the verdict's explanation, which says why its data are wrong.
///
/// If a restart could serve wrong data before it notices the problem again, also writes the file `data-loss`, which
/// refuses later starts.
pub fn stop(core: &Core, verdict: &Verdict, evidence: &Evidence) {
    let description = verdict.explain(evidence);
    let directory = MemberPaths::new(&evidence.flags.data_dir, None).member;

    // Stop first, because writing the file waits for the disk. The file still gets written: the member's shutdown waits
    // for the calling thread.
    core.fail(description.clone());
    if matches!(verdict, Verdict::Replace(Loss::EndOfLog { .. })) {
        record_older_copy(core, &directory, &description);
    } else if verdict.must_outlast_restart() {
        refuse_later_starts(&directory, &description);
    }
}

/// Records that the member's disk is an older copy, and asks for the restart that finds out how it can return.
pub fn record_older_copy(core: &Core, member_directory: &Path, reason: &str) {
    // This note comes first, because the file `data-loss` alone would keep the member out for good.
    let written = write_rollback_note(member_directory, &waiting_note(reason.to_owned()));
    if written.is_err() {
        // A full disk still takes an empty file, which is enough for a later start.
        drop(RealFileSystem.open(&member_directory.join(ROLLBACK_NOTE), OpenMode::CreateEmpty));
    }
    refuse_later_starts(member_directory, reason);
    match written {
        Ok(()) => core.lifecycle.ask_for_restart(),
        Err(error) => tracing::error!(%error,
            "this member has outdated data, and cannot recover because a write to its data directory failed. Check the \
             free space and the permissions of that directory, then restart the member"
        ),
    }
}

fn refuse_later_starts(member_directory: &Path, description: &str) {
    if let Err(error) = write_data_loss_file(&RealFileSystem, member_directory, description) {
        let directory = member_directory.display();
        tracing::error!(
            %error,
            %directory,
            "failed to write the data-loss file; do not start this member on this directory again"
        );
    }
}

fn waiting_note(reason: String) -> rollback::Note {
    rollback::Note::Waiting { ticket: Ticket(RandomState::new().hash_one(SystemTime::now())), reason }
}

/// Reads the file `member/rollback`. If that file is empty or damaged, and `member/data-loss` exists, the member's data
/// still count as an older copy.
pub fn read_rollback_note(member_directory: &Path) -> Result<Option<rollback::Note>, DiskError> {
    let path = member_directory.join(ROLLBACK_NOTE);
    let note = note::read(&RealFileSystem, &path)?.and_then(|json| serde_json::from_slice(&json).ok());
    if note.is_some() || !path.exists() {
        return Ok(note);
    }

    let reason = read_data_loss_file(&RealFileSystem, member_directory);
    Ok(reason.map_err(DiskError::at("read", &member_directory.join(NOTE)))?.map(waiting_note))
}

/// Lets later starts use the data, on these terms. After a crash in between, the member waits again.
pub fn save_resumption(member_directory: &Path, resumption: &Resumption) -> Result<(), DiskError> {
    note::remove(&RealFileSystem, &member_directory.join(NOTE))?;
    write_rollback_note(member_directory, &rollback::Note::Resumed(resumption.clone()))
}

fn write_rollback_note(member_directory: &Path, note: &rollback::Note) -> Result<(), DiskError> {
    let json = serde_json::to_vec(note).expect("plain fields always serialize");
    note::write(&RealFileSystem, &member_directory.join(ROLLBACK_NOTE), &json)
}

/// Durably writes the file `data-loss`, which keeps the member from starting again on these data.
fn write_data_loss_file(file_system: &dyn FileSystem, member_directory: &Path, description: &str) -> io::Result<()> {
    let file = file_system.open(&member_directory.join(NOTE), OpenMode::CreateEmpty)?;
    file.write_at(0, description.as_bytes())?;
    file.sync_all()?;
    file_system.sync_directory(member_directory)
}

/// Reads the file `data-loss`; `None` if no earlier run has left one.
pub fn read_data_loss_file(file_system: &dyn FileSystem, member_directory: &Path) -> io::Result<Option<String>> {
    let path = member_directory.join(NOTE);
    if !file_system.exists(&path)? {
        return Ok(None);
    }
    let note = read_whole(&*file_system.open(&path, OpenMode::Read)?)?;
    if note.is_empty() {
        let path = path.display();
        return Ok(Some(format!("data loss: {path} blocks this start; see the log output from when it was created")));
    }
    Ok(Some(String::from_utf8_lossy(&note).into_owned()))
}

/// Removes both notes, for a member that starts a new cluster from its data with `--force-new-cluster`.
pub fn remove_notes(member_directory: &Path) -> Result<(), DiskError> {
    [NOTE, ROLLBACK_NOTE].iter().try_for_each(|name| note::remove(&RealFileSystem, &member_directory.join(name)))
}
