//! All that a start writes before the member may run. Nothing here deletes data, and each change can be repeated after
//! a crash.

use kvorum_cluster::lost_majority::{Census, Veto};
use kvorum_cluster::repair::RepairNote;
use kvorum_cluster::survey::Resumption;
use kvorum_disk::directory::aside;
use kvorum_disk::{DiskError, Marker, MemberFiles};

use crate::notes;
use crate::recover_request::RecoverRequest;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Creates the file `cluster-exists`. The flags of a founder always say "found a cluster". Without the file, a
    /// founder that restarts while it waits for the cluster's data could found the cluster again, together with a
    /// member that has lost its disk. The member removes the file once it serves.
    NoteCluster,
    SaveRepair(RepairNote),
    /// Moves the damaged database aside, so that the log rebuilds it, and then saves the note.
    MoveDatabase(RepairNote),
    /// Moves all files of the member aside, and then saves the note.
    MoveMember(RepairNote),
    /// Lets a member on an older copy of its disk run again.
    Resume(Resumption),
    /// Copies all files of the member. A failure ends the request.
    KeepCopy {
        unix_seconds: u64,
        request: RecoverRequest,
    },
    Reply(RecoverRequest, Census),
}

impl Change {
    /// Durably makes the change. The data directory must exist.
    pub fn make(&self, files: &MemberFiles) -> Result<(), DiskError> {
        let MemberFiles { file_system, places } = files;
        match self {
            Self::NoteCluster => files.write(Marker::ClusterExists, &[]),
            Self::SaveRepair(note) => notes::save_repair(files, note),
            Self::MoveDatabase(note) => {
                aside::move_database(&**file_system, places, note.began_unix_seconds)?;
                notes::save_repair(files, note)
            }
            Self::MoveMember(note) => {
                aside::move_member(&**file_system, places, note.began_unix_seconds)?;
                notes::save_repair(files, note)
            }
            Self::Resume(resumption) => notes::save_resumption(files, resumption),
            Self::KeepCopy { unix_seconds, request } => aside::copy_member(&**file_system, places, *unix_seconds)
                .or_else(|error| request.reply(files, Veto::CopyFailed(error.to_string()).into())),
            Self::Reply(request, census) => request.reply(files, census.clone()),
        }
    }
}
