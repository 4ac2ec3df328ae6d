//! The commands that read a continuous backup. etcd has none.

use kvorum_testkit::http;

use super::data::STORED;
use super::session::{Run, poll};
use super::table::{Bar, Side, grows};
use super::tool::{NEW, ctl, utl};
use crate::extras::archive_flag;

pub fn measure(run: &Run) -> Result<(), String> {
    if run.side == Side::Etcd {
        return Ok(());
    }
    let (mut server, session) = run.start(&[&archive_flag(&run.folder)])?;
    let url = server.member.url().to_owned();
    let archive = |keys| {
        let revision = session.store(keys)?;
        poll(|| match http::metric(&url, "kvorum_archive_revision") {
            Some(archived) if archived >= revision as f64 => Ok(revision),
            archived => Err(format!("the archive has revision {archived:?} instead of {revision}")),
        })
    };
    // The first full copy is small, so the keys are in the segments that follow it.
    let first = archive(1)?;
    let keys = 4 * run.data.keys;
    let last = format!("revision {}", archive(keys)?);
    server.kill();

    let restore = format!("snapshot restore --archive archive --at latest --data-dir {NEW}");
    let diff = format!("archive diff --archive archive --from {first} {STORED}");
    for (name, tool) in [
        ("archive verify", utl(run, "archive verify --archive archive", &last)),
        ("snapshot restore --archive", utl(run, &restore, &last)),
        ("archive diff", ctl(&session, &diff, &run.data.key(STORED, keys - 1))),
    ] {
        tool.measure_beside_hashing(grows(format!("{name}, 4N puts")), &run.folder.join("archive"));
    }
    utl(run, "archive list --archive archive", &last).measure(grows("archive list, 4N puts").bar(Bar::GrowthOnly));
    Ok(())
}
