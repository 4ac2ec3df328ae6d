//! Compaction: what it removes, what it keeps, and a restart in the middle of one.

use kvorum_store::CompactionStep;

use super::*;

fn check_compacted(status: &tonic::Status) {
    let expected = (tonic::Code::OutOfRange, "etcdserver: mvcc: required revision has been compacted");
    assert_eq!((status.code(), status.message()), expected);
}

async fn hash_at(client: &Client, revision: i64) -> (u32, i64) {
    let request = pb::HashKvRequest { revision };
    let hashed = client.maintenance().hash_kv(request).await.expect("a hash").into_inner();
    (hashed.hash, hashed.compact_revision)
}

/// Puts `count` revisions of a few keys, some of them deletes, and returns the revision of the last put.
async fn write(client: &Client, count: usize) -> i64 {
    let mut revision = 0;
    for number in 0..count {
        let key = format!("key-{}", number % 13);
        if number % 29 == 7 {
            let request = pb::DeleteRangeRequest { key: key.into(), ..pb::DeleteRangeRequest::default() };
            client.kv().delete_range(request).await.expect("a delete succeeds");
        } else {
            revision = client.put(&key, &format!("{number}-{}", "v".repeat(50))).await;
        }
    }
    revision
}

async fn contents(client: &Client, revision: i64) -> Vec<kvorum_api::mvccpb::KeyValue> {
    let request = pb::RangeRequest { revision, ..whole_range() };
    client.kv().range(request).await.expect("a range").into_inner().kvs
}

/// A long `--compaction-sleep-interval` once delayed a stop by minutes.
#[test]
fn a_stop_does_not_wait_for_a_paused_compaction() {
    run(async {
        let mut member = start_with(|config| config.store.compaction_sleep_interval = Duration::from_secs(24 * 3600));
        let client = member.client();
        let last = write(&client, 300).await;
        client.compact(last, false).await.expect("the compaction succeeds");
        // `Blocked` means that the compaction thread has started and has more than one step left.
        let step = || member.core().locks.machine.lock().writer().compaction_step(1).expect("the backend is read");
        until_value("the compaction is blocked", step, |step| *step == CompactionStep::Blocked).await;
        let (stopped, is_stopped) = tokio::sync::oneshot::channel();
        std::thread::spawn(move || {
            member.stop();
            stopped.send(()).expect("the test is waiting");
        });
        kvorum_testkit::wait::in_time("the member stops", is_stopped).await.expect("the member stops without a panic");
    });
}

#[test]
fn what_a_compaction_removes_and_keeps() {
    run(async {
        let member = start();
        let client = member.client();
        let last = write(&client, 300).await;
        let at = contents(&client, 200).await;
        let now = contents(&client, 0).await;
        for (revision, physical) in [(100, false), (150, true), (200, true)] {
            client.compact(revision, physical).await.expect("the compaction succeeds");
            check_compacted(&client.compact(revision, physical).await.expect_err("it was compacted"));
        }
        assert_eq!(contents(&client, 200).await, at);
        assert_eq!(contents(&client, 0).await, now);
        let old = pb::RangeRequest { revision: 199, ..whole_range() };
        check_compacted(&client.kv().range(old).await.expect_err("it was compacted"));
        check_compacted(&client.maintenance().hash_kv(pb::HashKvRequest { revision: 199 }).await.expect_err("gone"));
        // A watch may start at the compacted revision, but not before it.
        let mut watch = client.watch(pb::WatchCreateRequest { start_revision: 200, ..watch_all() }).await;
        let mut seen = 0;
        while seen < last - 199 {
            let events = watch.events().await;
            let first = events[0].kv.as_ref().expect("a key").mod_revision;
            assert_eq!(first, 200 + seen);
            seen += i64::try_from(events.len()).expect("a small number");
        }
        let mut stream = client.watch_stream().await;
        stream.create(pb::WatchCreateRequest { start_revision: 199, ..watch_all() });
        let created = stream.next().await;
        assert!(created.created && !created.canceled, "{created:?}");
        let ended = stream.next().await;
        assert_eq!((ended.canceled, ended.compact_revision, ended.cancel_reason.as_str()), (true, 200, ""));
    });
}

/// A compaction of many small steps is interrupted by a restart and continues afterwards; clients see no difference.
#[test]
fn a_restart_in_the_middle_of_a_compaction() {
    run(async {
        let mut member = start();
        let last = write(&member.client(), 600).await;
        let usual = member.config.clone();
        member.config.store.compaction_batch_limit = 5;
        member.config.store.compaction_sleep_interval = Duration::from_millis(200);
        member.restart();
        let client = member.client();
        client.compact(last, false).await.expect("the compaction succeeds");
        let hash = hash_at(&client, last).await;
        let finished = member.core().backend.compactions_finished();
        member.stop();
        assert_eq!(finished, 0, "the compaction was over before the stop");
        // Interrupt it again.
        member.restart();
        let client = member.client();
        assert_eq!(hash_at(&client, last).await, hash);
        check_compacted(&client.compact(last, true).await.expect_err("it was compacted"));
        let old = pb::RangeRequest { revision: last - 1, ..whole_range() };
        check_compacted(&client.kv().range(old).await.expect_err("it was compacted"));
        member.stop();
        // Let it finish: a physical compaction is answered only after all earlier ones.
        member.config = usual;
        member.restart();
        let client = member.client();
        assert_eq!(hash_at(&client, last).await, hash);
        let newest = client.put("after", "1").await;
        client.compact(newest, true).await.expect("the compaction succeeds");
        assert_eq!(member.core().backend.compactions_finished(), member.core().backend.compactions_scheduled());
        let before = client.fingerprint().await;
        assert_eq!(before.compact_revision, newest);
        member.restart();
        let client = member.client();
        assert_eq!(client.fingerprint().await, before);
    });
}

/// More than the buffers between a member and a client hold.
const LARGE_VALUES: usize = 16;

/// Returns the revision of the last put.
async fn put_large_values(client: &Client, byte: u8) -> i64 {
    let mut revision = 0;
    for number in 0..LARGE_VALUES {
        revision = client.put(&format!("key-{number}"), vec![byte; 1 << 20]).await;
    }
    revision
}

#[test]
fn a_physical_compaction_waits_for_a_reply_that_is_being_read() {
    run(async {
        let member = start();
        let client = member.client();
        put_large_values(&client, b'a').await;
        let mut stream = member.client().kv().range_stream(whole_range()).await.expect("a stream").into_inner();
        let last = put_large_values(&client, b'b').await;
        let reading = async {
            until_value(
                "the member compacts",
                || member.core().reader.compact_revision(),
                |compacted| *compacted == last,
            )
            .await;
            let mut values = 0;
            while let Some(piece) = stream.message().await.expect("the reply continues") {
                let kvs = piece.range_response.expect("a range").kvs;
                assert!(kvs.iter().all(|kv| kv.value[0] == b'a'));
                values += kvs.len();
                if values <= 2 {
                    let mut machine = member.core().locks.machine.lock();
                    let mut steps =
                        (0..1000).map(|_| machine.writer().compaction_step(1000).expect("the backend is read"));
                    assert!(steps.all(|step| matches!(step, CompactionStep::Quick | CompactionStep::Blocked)));
                }
            }
            values
        };
        let (compacted, values) = tokio::join!(client.compact(last, true), reading);
        compacted.expect("the compaction succeeds");
        assert_eq!(values, LARGE_VALUES);
    });
}

#[test]
fn a_physical_compaction_does_not_wait_for_the_readers_of_a_later_one() {
    run(async {
        let member = start();
        let client = member.client();
        let begin_reading = async || member.client().kv().range_stream(whole_range()).await.expect("a stream");
        put_large_values(&client, b'a').await;
        let earlier = begin_reading().await;
        let revision = client.put("other", "value").await;
        let compacting_again = async {
            until_value(
                "the member compacts",
                || member.core().reader.compact_revision(),
                |compacted| *compacted == revision,
            )
            .await;
            let later = begin_reading().await.into_inner();
            client.compact(put_large_values(&client, b'b').await, false).await.expect("the compaction succeeds");
            drop(earlier);
            later
        };
        let (compacted, mut later) = tokio::join!(client.compact(revision, true), compacting_again);
        compacted.expect("the compaction succeeds");
        let mut values = 0;
        while let Some(piece) = later.message().await.expect("the reply continues") {
            values += piece.range_response.expect("a range").kvs.len();
        }
        assert_eq!(values, LARGE_VALUES + 1);
    });
}

#[test]
fn a_physical_compaction_stops_waiting_for_a_watcher_that_reads_nothing() {
    run(async {
        let member = start();
        let client = member.client();
        let mut watch = member.client().watch(watch_all()).await;
        let last = put_large_values(&client, b'a').await;
        client.compact(last, true).await.expect("the compaction succeeds");
        let mut response = watch.next().await;
        while !response.canceled {
            assert!(mod_revision(&response) < last, "the watcher was not behind");
            response = watch.next().await;
        }
        assert_eq!(response.compact_revision, last);
    });
}

fn mod_revision(response: &pb::WatchResponse) -> i64 {
    response.events.last().and_then(|event| event.kv.as_ref()).expect("an event").mod_revision
}
