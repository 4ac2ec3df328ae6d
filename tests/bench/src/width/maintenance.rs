//! What operators and their scripts ask of a member, and what a member costs when it starts or idles.

use std::time::Duration;

use kvorum_api::GrpcMethod::{Alarm, Compact, Defragment, Hash, HashKv, MemberList, Put, Snapshot, Status};
use kvorum_api::etcdserverpb::{CompactionRequest, SnapshotResponse};
use kvorum_testkit::usage;

use super::calls::{Calls, decode, expect_items};
use super::data::STORED;
use super::session::{Run, Session};
use super::table::{grows, same};
use crate::server::Server;

pub fn measure(run: &Run) -> Result<(), String> {
    let (mut server, session, revision) = start_with_history(run)?;
    session.reads([
        (same("status"), Calls::one(Status, ())),
        (same("member list"), Calls::one(MemberList, ())),
        (same("alarm list"), Calls::one(Alarm, ())),
        (grows("hash of 4N revisions"), Calls::one(Hash, ())),
        (grows("hashkv of 4N revisions"), Calls::one(HashKv, ())),
    ]);
    session.once(grows("snapshot of 4N revisions"), 1, || {
        let last = session.replies(session.begin(Snapshot, &())?)?.pop().ok_or("the snapshot is empty")?;
        expect_items(decode::<SnapshotResponse>(last)?.remaining_bytes, 0)
    });
    session.writes([(grows("defragment of 4N revisions"), Calls::one(Defragment, ()))]);

    session.close()?;
    server.stop()?;
    server.resume()?;
    run.record(grows("start with 4N revisions"), run.settle(server.pid()).map(|time| time.as_secs_f64()));

    let session = run.connect("", server.pid(), server.address())?;
    let compact = |revision| Calls::one(Compact, CompactionRequest { revision, physical: true });
    session.writes([(grows("compaction of half of 4N revisions"), compact(revision))]);
    session.send(&Calls::one(Put, run.data.put(STORED, 0)))?;
    session.writes([(same("compaction of one revision among 2N keys"), compact(revision + 1))]);

    let before = run.settle(session.pid)?;
    std::thread::sleep(Duration::from_secs(1));
    run.record(same("an idle second"), usage::cpu_time(session.pid).map(|after| (after - before).as_secs_f64()));
    Ok(())
}

/// Starts a member with two revisions of each of 2N keys, and also returns its revision.
pub fn start_with_history(run: &Run) -> Result<(Server, Session<'_>, i64), String> {
    let (server, session) = run.start(&[])?;
    session.store(2 * run.data.keys)?;
    let revision = session.store(2 * run.data.keys)?;
    Ok((server, session, revision))
}
