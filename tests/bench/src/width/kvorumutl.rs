//! `kvorumutl` beside `etcdutl`, on a snapshot and on the data directory of a stopped member.

use std::fs;

use super::maintenance::start_with_history;
use super::session::{Run, text};
use super::table::{Side, grows};
use super::tool::{NEW, ctl, utl};

pub fn measure(run: &Run) -> Result<(), String> {
    let (mut server, session, revision) = start_with_history(run)?;
    ctl(&session, "snapshot save saved.db", "saved").cost()?;
    session.close()?;
    server.stop()?;
    let data = run.folder.join("data");
    fs::rename(server.member.folder().join("data"), &data).map_err(text)?;

    if run.side == Side::Kvorum {
        utl(run, "verify --data-dir data", "intact").measure_beside_hashing(grows("verify, 4N revisions"), &data);
        // An export converts the database. Of the log, it needs only the end.
        let export = utl(run, &format!("export --data-dir data --to {NEW}"), "");
        export.measure_beside_hashing(grows("export, 4N revisions"), &data.join("member/backend"));
    }
    for (name, arguments, prints) in [
        ("snapshot status", "snapshot status saved.db", &*format!(" {revision},")),
        ("snapshot restore", &format!("snapshot restore saved.db --data-dir {NEW}"), ""),
        ("hashkv", "hashkv saved.db", &format!(" {revision},")),
        ("defrag", "defrag --data-dir data", ""),
    ] {
        utl(run, arguments, prints).measure(grows(format!("{name}, 4N revisions")));
    }
    Ok(())
}
