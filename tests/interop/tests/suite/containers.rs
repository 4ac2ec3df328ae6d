//! Members with little memory, few descriptors or tight disks, as in containers.

use std::io::Write;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;

use kvorum_api::etcdserverpb as pb;
use kvorum_testkit::command;
use kvorum_testkit::process::Member;
use kvorum_testkit::wait::until_value;
use kvorum_testkit::{Client, Folder, tools, usage};

const MEGABYTE: usize = 1_000_000;
const TOO_MANY: &str = "etcdserver: too many requests";

fn server() -> PathBuf {
    tools::server_under_test()
}

/// Starts a member with this `ulimit`.
fn start_limited(limit: &str, flags: &[&str]) -> Result<Member, String> {
    let mut member = Member::prepare(&server(), flags);
    let script = format!("ulimit {limit} && exec \"$0\" \"$@\"");
    member.set_program(Path::new("sh"), &["-c", &script, &server().to_string_lossy()]);
    member.restart().map(|_| member)
}

/// The member will start in a mount namespace of its own, after a script that runs in its folder and finds the tools in
/// `$TOOL`. `None` if the test is skipped.
pub fn with_mounts(mut member: Member, script: &str) -> Option<Member> {
    let mut probe = Command::new("unshare");
    probe.args(["--mount", "mount", "-t", "tmpfs", "none"]).arg(member.folder().path());
    tools::or_skip(tools::run(&mut probe).map_err(|error| format!("mounting needs root: {error}")))?;
    let script = format!("set -e; cd \"$FOLDER\"; {script}; exec $BEFORE \"$0\" \"$@\"");
    member.set_program(Path::new("unshare"), &["--mount", "sh", "-c", &script, &server().to_string_lossy()]);
    let folder = member.folder().path().to_owned();
    member.set_environment(vec![("FOLDER".to_owned(), folder.into()), ("TOOL".to_owned(), tools::kvorumutl().into())]);
    Some(member)
}

fn start_after_mounting(member: Member, script: &str) -> Option<Member> {
    let mut member = with_mounts(member, script)?;
    member.restart().expect("the member must start");
    Some(member)
}

/// A path in the member's folder, as the member sees it.
pub fn as_mounted(member: &Member, name: &str) -> PathBuf {
    format!("/proc/{}/root{}", member.process_id(), member.folder().file(name)).into()
}

async fn begin_backup(member: &Member) -> tonic::Streaming<pb::SnapshotResponse> {
    // On a connection of its own, whose flow-control window it may fill.
    let begun = Client::new(member.url()).maintenance().snapshot(pb::SnapshotRequest {}).await;
    begun.expect("a backup begins").into_inner()
}

async fn read_to_end(mut stream: tonic::Streaming<pb::SnapshotResponse>) -> Result<Vec<u8>, tonic::Status> {
    let mut contents = Vec::new();
    while let Some(response) = stream.message().await? {
        contents.extend_from_slice(&response.blob);
    }
    Ok(contents)
}

async fn put_megabytes(member: &Member, count: usize) {
    for number in 0..count {
        member.client().put(&format!("large/{number}"), vec![b'v'; MEGABYTE]).await;
    }
}

#[tokio::test]
async fn volumes_may_be_mount_points_below_a_closed_folder() {
    let source = Member::start(&server(), &[]).expect("the member must start");
    source.client().put("a", "1").await;
    let backup = read_to_end(begin_backup(&source).await).await.expect("a backup");
    // Without its capabilities, root has only the permissions of an owner.
    let mount = "mkdir -p closed/data closed/log closed/export; for volume in closed/*; do mount -t tmpfs none \
        $volume; mkdir -m 0 $volume/lost+found; done; chmod 100 closed; BEFORE='setpriv --bounding-set=-all \
        --inh-caps=-all'";
    let restore = "$BEFORE \"$TOOL\" snapshot restore backup.db --data-dir closed/data";
    let export = "$BEFORE \"$TOOL\" snapshot restore backup.db --data-dir plain; \
                  $BEFORE \"$TOOL\" export --data-dir plain --to closed/export";
    let inner_log = "mkdir -p closed/data/member/wal; mount -t tmpfs none closed/data/member/wal";
    for (commands, data, log, expected) in [
        ("true".to_owned(), "data", "log", None),
        (format!("{restore} --wal-dir closed/log"), "data", "log", Some("1")),
        (format!("{inner_log}; {restore}"), "data", "data/member/wal", Some("1")),
        (export.to_owned(), "export", "export/member/wal", Some("1")),
    ] {
        let folder = Folder::new();
        std::fs::write(folder.join("backup.db"), &backup).expect("the file can be written");
        let flags = [format!("--data-dir=closed/{data}"), format!("--wal-dir=closed/{log}")];
        let member = Member::prepare_in(folder, &server(), &flags.each_ref().map(String::as_str));
        let Some(member) = start_after_mounting(member, &format!("{mount}; {commands}")) else { return };
        assert_eq!(member.client().get("a").await.as_deref(), expected, "{commands}");
        member.client().put("b", "2").await;
        assert!(as_mounted(&member, &format!("closed/{data}/lost+found")).exists());
    }
}

/// A member with more data than flow-control windows and queues hold, and this much free space for its database.
async fn member_on_tight_disk(free_bytes: u64) -> Option<Member> {
    let member = Member::prepare(&server(), &["--wal-dir=log-disk"]);
    let member = start_after_mounting(member, "mkdir data; mount -t tmpfs -o size=40m none data")?;
    put_megabytes(&member, 12).await;
    // This waits until the database has all writes.
    read_to_end(begin_backup(&member).await).await.ok();
    let volume = rustix::fs::statvfs(as_mounted(&member, "data")).expect("the volume exists");
    let filling = vec![1; (volume.f_bavail * volume.f_frsize - free_bytes) as usize];
    std::fs::write(as_mounted(&member, "data/other"), filling).expect("the volume can be filled");
    Some(member)
}

#[tokio::test]
async fn a_backup_needs_no_free_space() {
    let Some(member) = member_on_tight_disk(0).await else { return };
    let backup = read_to_end(begin_backup(&member).await).await.expect("the backup is complete");
    let file = member.folder().join("backup.db");
    std::fs::write(&file, backup).expect("the file can be written");
    let mut restore = command::kvorumutl();
    restore.args(["snapshot", "restore"]).arg(file).arg("--data-dir").arg(member.folder().join("restored"));
    tools::run(&mut restore).expect("the backup is valid");
}

#[tokio::test]
async fn a_slow_backup_leaves_the_member_its_disk() {
    let Some(member) = member_on_tight_disk(16 * MEGABYTE as u64).await else { return };
    let mut unread = begin_backup(&member).await;
    unread.message().await.expect("the backup has begun");
    put_megabytes(&member, 10).await;
    member.until_logged("aborted sending a database snapshot").await;
    let aborted = read_to_end(unread).await.expect_err("the database has taken half of the free space");
    assert!(
        aborted.code() == tonic::Code::ResourceExhausted && aborted.message().contains("bytes are free"),
        "{aborted}"
    );
    member.client().put("a", "1").await;
}

/// A slow reader may leave little more free space than two segments take.
#[tokio::test]
async fn the_log_keeps_fewer_segments_instead_of_filling_its_disk() {
    let flags = ["--wal-dir=log-disk/wal", "--wal-segment-bytes=16000000", "--backend-batch-interval=10ms"];
    let member = Member::prepare(&server(), &flags);
    let mount = "mkdir log-disk; mount -t tmpfs -o size=60m none log-disk";
    let Some(member) = start_after_mounting(member, mount) else { return };
    for _ in 0..8 {
        put_megabytes(&member, 10).await;
        // This waits until the database has all writes.
        begin_backup(&member).await.message().await.expect("the backup has begun");
    }
    assert_eq!(member.client().put("a", "1").await, 82);
}

#[tokio::test]
async fn a_sort_of_more_values_than_fit_into_memory_is_refused() {
    let member = start_limited("-d 500000", &["--value-budget-bytes=0"]).expect("it starts");
    put_megabytes(&member, 245).await;
    let all = pb::RangeRequest {
        key: "large/".into(),
        range_end: "large0".into(),
        sort_target: pb::range_request::SortTarget::Value.into(),
        keys_only: true,
        ..Default::default()
    };

    let mut kv = member.client().kv();
    let refusal = kv.range(all.clone()).await.map(drop).expect_err("equal values must be held as a whole");
    assert_eq!(refusal.code(), tonic::Code::ResourceExhausted, "{refusal}");

    // Each of these would fit alone.
    let most = pb::RangeRequest { range_end: "large/8".into(), ..all.clone() };
    let sort = async || Client::new(member.url()).kv().range(most.clone()).await.map(drop);
    let results = <[_; 4]>::from(tokio::join!(sort(), sort(), sort(), sort()));
    for refusal in results.into_iter().filter_map(Result::err) {
        assert!(refusal.code() == tonic::Code::ResourceExhausted || refusal.message() == TOO_MANY, "{refusal}");
    }
    sort().await.expect("the other sorts have released their memory");

    let page = kv.range(pb::RangeRequest { limit: 3, ..all }).await.expect("a page holds few values");
    assert_eq!(page.into_inner().kvs.len(), 3);
}

fn txn_of(operations: impl Iterator<Item = pb::request_op::Request>) -> pb::TxnRequest {
    let success = operations.map(|request| pb::RequestOp { request: Some(request) }).collect();
    pb::TxnRequest { success, ..Default::default() }
}

#[tokio::test]
async fn a_transaction_that_copies_more_values_than_fit_into_memory_is_refused() {
    let member = start_limited("-d 500000", &["--value-budget-bytes=0"]).expect("it starts");
    put_megabytes(&member, 30).await;
    let touch_all = async || {
        let put =
            |number| pb::PutRequest { key: format!("large/{number}").into(), ignore_value: true, ..Default::default() };
        member.client().kv().txn(txn_of((0..30).map(put).map(pb::request_op::Request::RequestPut))).await.map(drop)
    };
    assert_eq!(touch_all().await.expect_err("a refusal").message(), "etcdserver: request is too large");

    for number in 20..30 {
        member.client().put(&format!("large/{number}"), "small").await;
    }
    touch_all().await.expect("the same request copies less now");
}

#[tokio::test]
async fn a_compaction_does_not_wait_for_a_slow_reader_until_the_disk_is_full() {
    let Some(member) = member_on_tight_disk(16 * MEGABYTE as u64).await else { return };
    let all = pb::RangeRequest { key: "large/".into(), range_end: "large0".into(), ..Default::default() };
    let mut reader = Client::new(member.url()).kv().max_decoding_message_size(usize::MAX);
    let mut slow = reader.range_stream(all).await.expect("the list begins").into_inner();
    slow.message().await.expect("the first keys");
    // A reader that makes no progress at all would be cut off anyway.
    let _trickle = tokio::spawn(async move {
        while let Ok(Some(_)) = slow.message().await {
            tokio::time::sleep(std::time::Duration::from_secs(10)).await;
        }
    });

    let revision = member.client().put("large/9", "").await;
    member.client().compact(revision, false).await.expect("a compaction");
    put_megabytes(&member, 10).await;
    member.until_logged("compaction stopped waiting for slow readers").await;
    member.client().put("a", "1").await;
}

#[tokio::test]
async fn limited_address_space_has_room_for_a_second_database() {
    for gibibytes in [1, 4, 18] {
        let member = start_limited(&format!("-v {}", gibibytes << 20), &["--connection-threads=2"])
            .expect("the member must start");
        member.client().put("a", "1").await;
        for _ in 0..2 {
            member.client().maintenance().defragment(pb::DefragmentRequest {}).await.expect("a defragmentation");
        }
        assert_eq!(member.client().get("a").await.as_deref(), Some("1"));
    }
}

#[test]
fn the_value_budget_follows_the_memory_limit_unless_it_is_given() {
    for (flag, budget) in [("--name=default", 192 << 20), ("--value-budget-bytes=2147483648", 2_u64 << 30)] {
        let member = start_limited("-v 3145728", &["--connection-threads=2", flag]).expect("the member must start");
        assert!(member.log().contains(&format!("\"value-budget-bytes\":{budget},")), "{}", member.log());
    }
}

#[tokio::test]
async fn clients_of_many_threads_leave_the_log_its_descriptors() {
    const LIMIT: u64 = 512;
    let flags = ["--connection-threads=64", "--wal-segment-bytes=100000"];
    let member = start_limited(&format!("-n {LIMIT}"), &flags).expect("the member must start");
    member.client().put("a", "1").await;
    let connect = |_| {
        let mut stream = TcpStream::connect(&member.client().address).expect("the system queues the connection");
        stream.write_all(b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n").expect("a request is sent");
        stream
    };
    let _idle: Vec<TcpStream> = (0..300).map(connect).collect();
    let is_refusing =
        |log: &String| ["client connection limit reached", "failed to accept"].iter().any(|line| log.contains(line));
    until_value("the member is at its limit", || member.log(), is_refusing).await;
    put_megabytes(&member, 3).await;
    let open = usage::descriptors(member.process_id()).expect("the member runs");
    assert!(open < LIMIT - 100, "{open} descriptors are open");
    let refused = start_limited(&format!("-n {LIMIT}"), &["--connection-threads=200"]).expect_err("too many threads");
    assert!(refused.contains("--connection-threads 200 leaves no file descriptors"), "{refused}");
}

#[tokio::test]
async fn data_that_fit_etcds_quota_fit_after_a_take_over() {
    let Some(etcd) = tools::or_skip(tools::released("etcd")) else { return };
    for value_bytes in [100, 1400, 2100, 5000] {
        let mut member = Member::start(&etcd, &[]).expect("etcd must start");
        for batch in 0..4 {
            let put = |number| kvorum_testkit::client::put(&format!("{batch}/{number}"), vec![b'v'; value_bytes]);
            let txn = kvorum_testkit::client::put_all((0..128).map(put));
            member.client().kv().txn(txn).await.expect("keys are put");
        }
        member.client().maintenance().defragment(pb::DefragmentRequest {}).await.expect("etcd's smallest file");
        let quota = member.client().status().await.db_size;
        member.stop();
        member.set_program(&server(), &[]);
        member.set_flags(vec![format!("--quota-backend-bytes={quota}")]);
        member.restart().expect("the data are taken over");
        member.client().put("a", "1").await;
        let in_use = member.client().status().await.db_size_in_use;
        assert!(in_use > 512 * value_bytes as i64 && in_use < quota, "{in_use} of {quota}");
    }
}

#[test]
fn a_start_that_a_full_disk_prevents_says_so() {
    let refusal = |member: Member, before: &str| {
        let script =
            format!("mkdir data; mount -t tmpfs -o size=80m none data; {before}; cat /dev/zero >data/other || :");
        let mut member = with_mounts(member, &script)?;
        Some(member.restart().expect_err("the disk is full"))
    };
    for flags in [&["--check"][..], &[]] {
        let Some(said) = refusal(Member::prepare(&server(), flags), ":") else { return };
        assert!(said.contains("data/member is full: make room"), "{said}");
    }
    let mut member = Member::start(&server(), &[]).expect("the member starts");
    member.stop();
    std::fs::rename(member.folder().join("data"), member.folder().join("copy")).expect("it can be moved");
    let Some(said) = refusal(member, "cp -a copy/member data; rm data/member/backend/lock.mdb") else { return };
    assert!(said.contains("No space left on device"), "{said}");
}

#[tokio::test]
async fn a_start_that_misses_its_log_creates_none() {
    let mut member = Member::prepare(&server(), &[]);
    member.set_flags(vec![format!("--wal-dir={}", member.folder().file("log-disk"))]);
    member.restart().expect("the member starts");
    member.client().put("key", "value").await;
    member.stop();
    member.set_flags(Vec::new());
    let refusal = member.restart().expect_err("its log is elsewhere");
    assert!(refusal.contains("there is no write-ahead log"), "{refusal}");
    assert!(!member.folder().join("data/member/wal").exists());
}

#[test]
fn data_that_lie_one_folder_off_get_a_warning() {
    let mut member = Member::start(&server(), &[]).expect("the member starts");
    assert!(!member.log().contains("found data in"), "{}", member.log());
    member.stop();
    let data = member.folder().join("data");
    std::fs::create_dir(data.join("restored.etcd")).expect("it can be created");
    std::fs::rename(data.join("member"), data.join("restored.etcd/member")).expect("it can be moved");
    member.restart().expect("the member starts");
    assert!(member.log().contains("restored.etcd/member that this member does not use"), "{}", member.log());
}
