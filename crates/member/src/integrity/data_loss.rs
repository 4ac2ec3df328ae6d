//! Stops a running member whose data are not those of its cluster: its data directory was emptied, replaced by an older
//! copy, or restored without the other members. With its vote, the cluster could elect a leader that lacks acknowledged
//! writes.
//!
//! If a restart could serve wrong data before it notices the loss again, the member also leaves a *note*, the file
//! `member/data-loss`. The note refuses later starts, for example by a supervisor. See `docs/problems/lost-data.md`.
//!
//! A member whose disk is an older copy also leaves the file `member/rollback`, and asks for a restart. That start asks
//! the other members how it can return (`kvorum_start`).

use std::hash::{BuildHasher as _, RandomState};
use std::path::Path;
use std::time::SystemTime;

use kvorum_api::MemberId;
use kvorum_cluster::survey::Ticket;
use kvorum_cluster::verdict::{Data, Disk, Evidence, Flags, Loss, Running, Verdict};
use kvorum_disk::MemberFiles;
use kvorum_disk::directory::MemberPaths;
use kvorum_node::DataLoss;
use kvorum_start::notes;

use crate::core::{Core, Lifecycle};

/// Collects from a running member's own state the evidence for a verdict: the decision whether the member may keep
/// serving on its data. Nothing from the peer transport is included.
pub fn evidence_of(core: &Core, flags: Flags) -> Evidence {
    let membership = core.reader.members();
    let data = Data {
        cluster_id: core.config.cluster_id,
        member_id: core.config.member_id,
        members: membership.members.clone(),
        removed: membership.removed.clone(),
        last: core.raft().consensus().last_position(),
        needs_conversion: false,
        is_just_restored: false,
    };
    let first_election = core.raft().consensus().first_election();
    let last_write = core.raft().consensus().last_write();
    let running = Running {
        first_election,
        last_write,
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
    if let Some(divergence) = verdict.divergence() {
        core.lifecycle.divergence.get_or_init(|| divergence);
    }

    // Stop first, because writing the file waits for the disk. The file still gets written: the member's shutdown waits
    // for the calling thread.
    core.fail(description.clone());
    if matches!(verdict, Verdict::Replace(Loss::EndOfLog { .. })) {
        record_older_copy(&core.lifecycle, &directory, &description);
    } else if verdict.must_outlast_restart() {
        refuse_later_starts(&directory, &description);
    }
}

/// Records that the member's disk is an older copy, and asks for the restart that finds out how it can return.
pub fn record_older_copy(lifecycle: &Lifecycle, member_directory: &Path, reason: &str) {
    let ticket = Ticket(RandomState::new().hash_one(SystemTime::now()));
    let written = notes::save_older_copy(&files_in(member_directory), ticket, reason);
    refuse_later_starts(member_directory, reason);
    match written {
        Ok(()) => lifecycle.ask_for_restart(),
        Err(error) => tracing::error!(%error,
            "this member has outdated data, and cannot recover because a write to its data directory failed. Check the \
             free space and the permissions of that directory, then restart the member"
        ),
    }
}

fn refuse_later_starts(member_directory: &Path, description: &str) {
    if let Err(error) = notes::save_data_loss(&files_in(member_directory), description) {
        let directory = member_directory.display();
        tracing::error!(
            %error,
            %directory,
            "failed to write the data-loss file; do not start this member on this directory again"
        );
    }
}

fn files_in(member_directory: &Path) -> MemberFiles {
    MemberFiles::real(MemberPaths { member: member_directory.to_owned(), wal: member_directory.join("wal") })
}
