//! `snapshot restore --archive`: makes a data directory or a snapshot file from a point of an archive.

mod writer;

use std::path::Path;
use std::sync::Arc;

use kvorum_archive::{OriginMark, Point, Step, remove_compacted};
use kvorum_base::{golang, ids, units};
use kvorum_disk::directory::{INCOMPLETE_SUFFIX, StagedMember};
use kvorum_disk::file::sync_name;
use kvorum_disk::{Generation, RealFileSystem};
use kvorum_replica::restore::Revisions;
use serde_json::json;

use self::writer::Writer;
use super::new_member::{self, DATA_DIRECTORY, NewMember, WAL_DIRECTORY};
use super::unfinished::Unfinished;
use super::{is_json, to_failure};
use crate::archive::{self, AT, Source, TIMELINE, Wanted};
use crate::command::{EXIT_ERROR, Failure, Flag, Parsed};
use crate::progress::Progress;
use crate::runtime::block_on;

pub(super) const TO_SNAPSHOT: Flag =
    Flag::text("to-snapshot", "with --archive: write this snapshot file, for etcdutl too, and no data directory");

/// A revision that is raised here is a multiple of this, and at least this far above the archive's highest: clients may
/// have seen revisions that never reached the archive. A multiple stays the same while the archive grows.
const REVISION_MARGIN: i64 = 1_000_000_000;

/// `bump` is what the command line says to add to the revision.
pub(super) fn restore(parsed: &Parsed, bump: Option<u64>, mark_compacted: bool) -> Result<String, Failure> {
    if !parsed.operands.is_empty() {
        let detail = "Put a time that contains a space in quotes.";
        return Err(Failure::usage("snapshot restore takes either a file or --archive").with_detail(detail));
    }
    let is_json = is_json(parsed)?;
    let file = Path::new(parsed.value(&TO_SNAPSHOT));
    let member = if parsed.is_given(&TO_SNAPSHOT) {
        check_file(parsed, file).map(|()| None)
    } else {
        NewMember::read(parsed).map(Some)
    }?;
    let source = Source::open(parsed)?;
    let wanted = Wanted::read(parsed, &AT, &TIMELINE)?;
    block_on(async {
        let point = source.choose_to_restore(&wanted).await?;
        let (revision, revisions) = match bump {
            Some(bump) => (new_member::add_to_revision(point.revision, bump)?, Revisions::Exact),
            // A snapshot file may be restored for etcd, which makes no revision jump.
            None if mark_compacted || member.is_none() => (raised_revision(&source).await?, Revisions::Exact),
            None => {
                // The highest revision matters only with a wrong clock, so a damaged timeline must not stop the
                // restore.
                let known = source.archive.highest_revision().await.unwrap_or(point.revision);
                (point.revision, Revisions::Jump { known })
            }
        };
        let restore = Restore { source: &source, point, revision, revisions };
        let target = member.as_ref().map_or(file, |member| &member.data).display().to_string();
        let cluster_id = match member {
            Some(member) => Some(restore.write_member(member).await?),
            None => restore.write_snapshot(file).await.map(|()| None)?,
        };
        Ok(if is_json { restore.json(cluster_id) } else { restore.text(&target, cluster_id) })
    })
}

fn check_file(parsed: &Parsed, file: &Path) -> Result<(), Failure> {
    if file.file_name().is_none() || parsed.is_given(&DATA_DIRECTORY) || parsed.is_given(&WAL_DIRECTORY) {
        return Err(Failure::usage("--to-snapshot takes the name of a new file, and no --data-dir or --wal-dir"));
    }
    if file.symlink_metadata().is_ok() {
        let detail = "A restore overwrites nothing. Move it away, or name another file.";
        return Err(Failure::new(EXIT_ERROR, format!("{} exists", file.display())).with_detail(detail));
    }
    Ok(())
}

async fn raised_revision(source: &Source) -> Result<i64, Failure> {
    let advice = "The highest revision of all timelines is unknown. Choose the new one with --bump-revision.";
    let highest =
        source.archive.highest_revision().await.map_err(|error| source.failure(&error).with_detail(advice))?;
    let raised = (highest / REVISION_MARGIN + 2).checked_mul(REVISION_MARGIN);
    raised.ok_or_else(|| to_failure("revisions cannot be raised any further: add --keep-revisions"))
}

struct Restore<'a> {
    source: &'a Source,
    point: Point,
    /// That of the restored data.
    revision: i64,
    revisions: Revisions,
}

impl Restore<'_> {
    /// Returns the id of the new cluster.
    async fn write_member(&self, mut member: NewMember) -> Result<u64, Failure> {
        let Point { timeline, index, revision, .. } = self.point;
        // Members with different data would form one cluster and never notice. With different ids they refuse each
        // other.
        let history = [timeline.into(), index.0, revision.cast_unsigned(), self.revision.cast_unsigned()];
        member.cluster_id = history.iter().fold(member.cluster_id, |id, &part| ids::cluster_id(&[id, part]));
        let staged = member.stage()?;
        let paths = staged.paths().clone();
        let staged = Unfinished::new(staged)?;
        let generation = self.write_database(&paths.backend()).await?;
        let origin = OriginMark::Restored { timeline: Some(timeline), revision };
        member.complete(generation, &paths, origin, self.revisions)?;
        staged.finish(StagedMember::finish).map_err(|error| to_failure(&error))?;
        Ok(member.cluster_id)
    }

    async fn write_snapshot(&self, file: &Path) -> Result<(), Failure> {
        let failed = |error| to_failure(&format!("write {}: {}", file.display(), golang::io_error_text(&error)));
        let parent = std::path::absolute(file).map_err(failed)?.with_file_name("");
        let folder = tempfile::Builder::new().prefix("snapshot-").suffix(INCOMPLETE_SUFFIX).tempdir_in(parent);
        let folder = folder.map_err(failed)?;
        let backend = folder.path().join("backend");
        let part = tempfile::NamedTempFile::new_in(&folder).map_err(failed)?;
        let folder = Unfinished::new(folder)?;
        let generation = self.write_database(&backend).await?;
        eprintln!("Writing {}", file.display());
        generation.write_snapshot(part.path()).map_err(|error| to_failure(&error))?;
        folder.finish(|_folder| part.persist_noclobber(file)).map_err(|refused| failed(refused.error))?;
        sync_name(&RealFileSystem, file).map_err(|error| to_failure(&error))
    }

    /// The database is not durable yet.
    async fn write_database(&self, folder: &Path) -> Result<Generation, Failure> {
        let mut writer = Writer::create(folder).map_err(|error| to_failure(&error))?;
        let mut progress = Progress::new(units::size).with_lines();
        let mut receive = |step| {
            match step {
                Step::Operations(operations) => writer.commit(operations)?,
                Step::Progress(done) => progress.set(done.done_bytes, done.total_bytes),
                Step::Restart(error) => {
                    archive::warn_of_restart(&error);
                    // A process cannot open a folder twice.
                    drop(writer.finish()?);
                    std::fs::remove_dir_all(folder).map_err(|error| format!("{}: {error}", folder.display()))?;
                    writer = Writer::create(folder)?;
                }
            }
            Ok(())
        };
        self.source.archive.restore(&self.point, &mut receive).await.map_err(|error| self.source.failure(&error))?;

        if self.bump() > 0 {
            writer.commit(new_member::raise_revision(self.revision)).map_err(|error| to_failure(&error))?;
        }
        let generation = Arc::new(writer.finish().map_err(|error| to_failure(&error))?);
        remove_compacted(Arc::clone(&generation) as _).map_err(|error| self.source.failure(&error))?;
        Ok(Arc::into_inner(generation).expect("the store is closed"))
    }

    fn bump(&self) -> i64 {
        self.revision - self.point.revision
    }

    /// They give the same data and revisions again.
    fn arguments(&self) -> String {
        let point = archive::arguments(&self.point);
        match self.revisions {
            Revisions::Jump { .. } => point,
            Revisions::Exact if self.bump() > 0 => format!("{point} --bump-revision {}", self.bump()),
            Revisions::Exact => format!("{point} --keep-revisions"),
        }
    }

    fn text(&self, target: &str, cluster_id: Option<u64>) -> String {
        let mut text = format!("Restored {} to {target}\n", archive::point_text(&self.point));
        if self.bump() > 0 {
            text += &format!("The revision is raised to {}, and history is marked as compacted.\n", self.revision);
        }
        if let Some(id) = cluster_id {
            let id = ids::to_hex(id);
            let arguments = self.arguments();
            text +=
                &format!("Restore all other members of the new cluster {id} with these arguments:\n  {arguments}\n");
        }
        text
    }

    fn json(&self, cluster_id: Option<u64>) -> String {
        let mut json = archive::point_json(&self.point);
        json["newRevision"] = json!((self.revisions == Revisions::Exact).then_some(self.revision));
        json["clusterId"] = json!(cluster_id.map(ids::to_hex));
        json["arguments"] = json!(self.arguments().split(' ').collect::<Vec<_>>());
        format!("{json}\n")
    }
}
