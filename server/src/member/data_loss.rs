//! Stops a running member whose data are not those of its cluster: its data directory was emptied, replaced by an older
//! copy, or restored without the other members. With its vote, the cluster could elect a leader that lacks acknowledged
//! writes.
//!
//! If a restart could serve wrong data before it notices the loss again, the member also leaves a *note*, the file
//! `member/data-loss`. The note refuses later starts, for example by a supervisor. See `docs/problems/lost-data.md`.

use std::io;
use std::path::Path;

use kvorum_api::MemberId;
use kvorum_cluster::verdict::{Data, Disk, Evidence, Flags, Running, Verdict};
use kvorum_disk::RealFileSystem;
use kvorum_disk::directory::MemberPaths;
use kvorum_disk::file::{FileSystem, OpenMode, read_whole};
use kvorum_node::DataLoss;

use crate::member::core::Core;

/// The name of the file in the member's folder that refuses later starts, and holds the reason.
const NOTE: &str = "data-loss";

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
    // Stop first, because writing the file waits for the disk. The file still gets written: the member's shutdown waits
    // for the calling thread.
    core.fail(description.clone());
    if verdict.must_outlast_restart() {
        let directory = MemberPaths::new(&evidence.flags.data_dir, None).member;
        if let Err(error) = write_data_loss_file(&RealFileSystem, &directory, &description) {
            let directory = directory.display();
            tracing::error!(
                %error,
                %directory,
                "failed to write the data-loss file; do not start this member on this directory again"
            );
        }
    }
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
    Ok(Some(String::from_utf8_lossy(&note).into_owned()))
}

/// Removes the file `data-loss`, for a member that starts a new cluster from its data with `--force-new-cluster`.
pub fn remove_data_loss_file(file_system: &dyn FileSystem, member_directory: &Path) -> io::Result<()> {
    match file_system.remove_file(&member_directory.join(NOTE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| file_system.sync_directory(member_directory)),
    }
}
