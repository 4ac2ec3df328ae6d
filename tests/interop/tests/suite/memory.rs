//! A member stays within its memory, and lets calls wait instead of refusing them.
//!
//! The members here see a control group that is only a folder, and the tests watch their anonymous memory. So the tests
//! need no right to make real groups, and a failure tells how much a member took.

mod copies;
mod fan_out;
mod full_stores;
mod json_watchers;
mod raw_fleet;
mod sockets;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use kvorum_api::EtcdError;
use kvorum_api::etcdserverpb as pb;
use kvorum_testkit::client::{key_range, put, watch_all, whole_range};
use kvorum_testkit::frames::{DATA, frame};
use kvorum_testkit::process::{Cluster, Member, Program};
use kvorum_testkit::slow_disk::{SlowDisk, SyncTime};
use kvorum_testkit::wait::{until, until_value};
use kvorum_testkit::{Client, command, http, tools, usage};
use rustix::process::Signal;
use tonic::Code;
use tonic::transport::{Channel, Endpoint};

use crate::containers::with_mounts;
use raw_fleet::{RawFleet, headers};

const MEGABYTE: usize = 1_000_000;

/// Half of what the manual asks for, so that the tests need less data.
const LIMIT_MIB: u64 = 128;

/// The timeout of requests follows that of elections.
const FLAGS: [&str; 3] = ["--unsafe-no-fsync", "--connection-threads=2", "--election-timeout=20000"];

fn set_limit(member: &Member, mebibytes: u64) {
    std::fs::create_dir_all(member.folder().join("group")).expect("it can be created");
    std::fs::write(member.folder().join("group/memory.max"), (mebibytes << 20).to_string()).expect("it can be written");
}

const MOUNT_GROUP: &str = "for group in $(findmnt -nl -t cgroup,cgroup2 -o TARGET); do mount --bind group $group; done";

fn limited(member: Member) -> Option<Member> {
    set_limit(&member, LIMIT_MIB);
    with_mounts(member, MOUNT_GROUP)
}

fn start() -> Option<(Member, Peak)> {
    let mut member = limited(Member::prepare(&tools::server_under_test(), &FLAGS))?;
    member.restart().expect("the member starts");
    let peak = Peak::of(&member);
    Some((member, peak))
}

fn start_on_slow_disk() -> Option<(Member, Peak, SlowDisk)> {
    let disk = tools::or_skip(SlowDisk::new())?;
    let mut member = limited(Member::prepare(&tools::server_under_test(), &FLAGS[1..]))?;
    member.set_disk(&disk);
    member.restart().expect("the member starts");
    let peak = Peak::of(&member);
    Some((member, peak, disk))
}

/// The most anonymous memory that a process was seen to have.
struct Peak(Arc<AtomicU64>);

impl Peak {
    fn of(member: &Member) -> Self {
        let (process, peak) = (member.process_id(), Arc::new(AtomicU64::new(0)));
        let seen = Arc::downgrade(&peak);
        std::thread::spawn(move || {
            while let (Some(seen), Ok(memory)) = (seen.upgrade(), usage::memory(process)) {
                seen.fetch_max(memory.anonymous_bytes, Ordering::Relaxed);
                std::thread::sleep(Duration::from_millis(10));
            }
        });
        Self(peak)
    }

    #[track_caller]
    fn check(&self) {
        let mebibytes = self.0.load(Ordering::Relaxed) >> 20;
        assert!((1..LIMIT_MIB).contains(&mebibytes), "the member took {mebibytes} MiB");
    }
}

/// Puts 300 KB of keys.
fn long_keys(batch: usize) -> pb::TxnRequest {
    keys(batch, 3_000)
}

/// Puts 100 keys, each with a number of so many digits.
fn keys(batch: usize, digits: usize) -> pb::TxnRequest {
    let key = |number| pb::request_op::Request::RequestPut(put(&format!("{batch}/{number:0digits$}"), ""));
    let success = (0..100).map(|number| pb::RequestOp { request: Some(key(number)) }).collect();
    pb::TxnRequest { success, ..Default::default() }
}

/// Adds long keys until the cluster refuses them.
async fn fill(client: &Client) {
    for batch in 0..500 {
        if let Err(refusal) = client.kv().txn(long_keys(batch)).await {
            return assert_eq!(refusal.message(), EtcdError::NoSpace.text());
        }
    }
    panic!("150 MB of keys were accepted");
}

async fn delete_all(client: &Client) -> i64 {
    let all = pb::DeleteRangeRequest { key: vec![0].into(), range_end: vec![0].into(), prev_kv: false };
    client.kv().delete_range(all).await.expect("a deletion").into_inner().header.expect("a header").revision
}

async fn until_writable(client: &Client) {
    until("the alarm ends", async || client.try_put(put("a", "1")).await).await;
}

fn connect(member: &Member) -> Channel {
    Endpoint::from_shared(member.url().to_owned()).expect("a URL").connect_lazy()
}

fn creation(create: pb::WatchCreateRequest) -> pb::WatchRequest {
    pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) }
}

async fn assert_serves_a_watch(member: &Member) {
    let mut watch = member.client().watch(watch_all()).await;
    member.client().put("quiet", "1").await;
    assert_eq!(watch.next().await.events.len(), 1);
}

#[tokio::test]
async fn a_full_member_can_delete_everything_restart_and_fill_up_again() {
    let Some((mut member, peak)) = start() else { return };
    fill(&member.client()).await;
    let revision = delete_all(&member.client()).await;
    member.kill();
    peak.check();

    member.launch().expect("the member starts");
    usage::wait_for_own_memory(member.process_id());
    let peak = Peak::of(&member);
    member.wait_until_ready(kvorum_testkit::wait::LONG).expect("the member starts");
    let client = Client::new(member.url());
    client.compact(revision, true).await.expect("a compaction");
    until_writable(&client).await;
    fill(&client).await;
    assert!(client.status().await.header.expect("a header").revision > revision * 3 / 2);
    peak.check();
}

#[tokio::test]
async fn the_smallest_voter_stops_writes_until_it_gets_more_memory() {
    let program = Program::new("m", &tools::server_under_test());
    let mut cluster =
        Cluster::prepare_all(&[&program; 2], vec![FLAGS[0].to_owned(), "--election-timeout=5000".to_owned()]);
    let Some(small) = limited(cluster.members.remove(1)) else { return };
    cluster.members.push(small);
    cluster.start_together().expect("the members start");
    let peak = Peak::of(&cluster.members[1]);

    for number in 0..3 {
        cluster.client(0).put(&format!("/large-values/{number}"), vec![b'x'; MEGABYTE]).await;
    }
    fill(&cluster.client(0)).await;
    let why = || {
        let mut why = command::kvorumctl();
        why.args(["--endpoints", cluster.members[0].url(), "why"]);
        command::finish(why, "").output.split_whitespace().collect::<Vec<_>>().join(" ")
    };
    until_value("why names the memory", why, |said| said.contains("Or allow m-2 more memory")).await;
    peak.check();

    // The large values take next to no memory of the index, so deleting them would not help.
    let log = || cluster.members[1].log();
    until_value("the member has looked for prefixes", log, |log| log.contains("largest-prefixes")).await;
    // The output of `why` ends with the slowest requests, which rightly include a slow put of such a value.
    let mut diagnosis = why();
    diagnosis.truncate(diagnosis.find("Slowest requests of the last minutes:").unwrap_or(diagnosis.len()));
    for said in [diagnosis, log(), cluster.client(1).status().await.errors.join("\n")] {
        assert!(!said.contains("/large-values/"), "{said}");
    }

    set_limit(&cluster.members[1], 2 * LIMIT_MIB);
    until_writable(&cluster.client(0)).await;
}

#[tokio::test]
async fn a_voter_replays_more_keys_than_fit_if_they_were_compacted_in_time() {
    let program = Program::new("m", &tools::server_under_test());
    let mut cluster = Cluster::prepare_all(&[&program; 3], vec![FLAGS[0].to_owned()]);
    let Some(small) = limited(cluster.members.remove(2)) else { return };
    cluster.members.push(small);
    cluster.start_together().expect("the members start");
    cluster.members[2].stop();

    let client = cluster.client(0);
    until_writable(&client).await;
    for batch in 1..=400 {
        client.kv().txn(long_keys(batch)).await.expect("the keys fit");
        if batch % 50 == 0 {
            let revision = delete_all(&client).await;
            client.put("a", "1").await;
            client.compact(revision + 1, true).await.expect("a compaction");
        }
    }

    cluster.members[2].launch().expect("the member starts");
    usage::wait_for_own_memory(cluster.members[2].process_id());
    let peak = Peak::of(&cluster.members[2]);
    until_writable(&cluster.client(2)).await;
    peak.check();
    assert!(!cluster.members[0].log().contains("NOSPACE"));
}

#[tokio::test]
async fn a_burst_of_more_writes_than_fit_into_memory_is_served() {
    let Some((member, peak)) = start() else { return };
    let request = put("large", vec![b'v'; MEGABYTE]);
    for connections in [1, 150] {
        let clients = Vec::from_iter((0..connections).map(|_| Client::new(member.url())));
        for result in join_all(clients.iter().cycle().take(150).map(|client| client.try_put(request.clone()))).await {
            result.expect("every put gets its turn");
        }
    }
    peak.check();
}

#[tokio::test]
async fn a_steady_flood_of_puts_starves_none_of_its_clients() {
    let Some((member, peak, disk)) = start_on_slow_disk() else { return };
    disk.set_sync_time(SyncTime::Fixed(Duration::from_millis(50)));
    let request = put("large", vec![b'v'; 100_000]);
    let answers = [const { AtomicU64::new(0) }; 400];
    let counts = || answers.iter().map(|count| count.load(Ordering::Relaxed));

    let put_in_a_loop = async |own: &AtomicU64| {
        let client = Client::new(member.url());
        while counts().any(|count| count < 2) {
            client.try_put(request.clone()).await.expect("every put gets its turn");
            own.fetch_add(1, Ordering::Relaxed);
            assert!(counts().sum::<u64>() < 20 * 400, "a client has waited for ten rounds of the others");
        }
    };
    join_all(answers.iter().map(put_in_a_loop)).await;
    peak.check();
}

#[tokio::test]
async fn a_fleet_that_sends_half_requests_neither_fills_the_memory_nor_ends_a_quiet_client() {
    let Some((mut member, peak)) = start() else { return };
    let quiet = member.client();
    let mut watch = quiet.watch(watch_all()).await;
    let mut fleet = RawFleet::connect(&member, 1_500);

    // A put of 60,000 bytes needs no grant. Its last thousand never come.
    let message = [&[0][..], &60_000_u32.to_be_bytes(), &[0; 59_000]].concat();
    let data = message.chunks(16_384).flat_map(|chunk| frame(DATA, 0, 1, chunk));
    let request = Vec::from_iter(headers(1, "Put").into_iter().chain(data));
    fleet.send_at_once(&mut member, &request);
    member.until_logged("closed a client connection").await;

    for _ in 0..20 {
        quiet.put("quiet", vec![b'v'; 8_000]).await;
        assert_eq!(watch.next().await.events.len(), 1);
    }
    peak.check();
}

/// Starts two members, of which the second has little memory.
fn start_pair(flag: &str) -> Option<(Cluster, Peak)> {
    let program = Program::new("m", &tools::server_under_test());
    let flags = ["--election-timeout=3000", "--connection-threads=2", flag];
    let mut cluster = Cluster::prepare_all(&[&program; 2], flags.map(String::from).into());
    let small = limited(cluster.members.remove(1))?;
    cluster.members.push(small);
    cluster.start_together().expect("the members start");
    let peak = Peak::of(&cluster.members[1]);
    Some((cluster, peak))
}

/// Sends a burst of small reads whose replies nobody takes, and then one of small puts.
fn send_two_bursts(member: &mut Member) {
    let [mut readers, mut writers] = [150, 300].map(|connections| RawFleet::connect(member, connections));
    readers.call(member, 500, "Range", &key_range("small"));
    writers.call(member, 100, "Put", &put("other", vec![b'v'; 900]));
    assert!(member.is_running());
}

#[test]
fn bursts_of_small_calls_do_not_fill_a_member_without_a_majority() {
    let Some((mut cluster, peak)) = start_pair(FLAGS[0]) else { return };
    cluster.members[0].signal(Signal::STOP);
    send_two_bursts(&mut cluster.members[1]);
    peak.check();
}

#[tokio::test]
async fn bursts_of_small_calls_do_not_fill_a_member_whose_index_is_full() {
    let Some((mut member, peak)) = start() else { return };
    member.client().put("small", vec![b'v'; 3_000]).await;
    fill(&member.client()).await;
    send_two_bursts(&mut member);
    peak.check();
}

#[tokio::test]
async fn calls_that_outlive_their_connections_do_not_fill_a_member_without_a_majority() {
    let large = "k".repeat(60_000);
    for is_put in [true, false] {
        let Some((mut cluster, peak)) = start_pair("--quota-backend-bytes=50000") else { return };
        let fleet = Vec::from_iter((0..1_500).map(|_| Client::new(cluster.members[1].url())));
        for client in &fleet {
            client.status().await;
        }

        // A put now waits for its alarm to be committed, and a read for the leader to be confirmed.
        cluster.members[0].signal(Signal::STOP);
        let call = async |client: &Client| match is_put {
            true => client.try_put(put("large", large.clone())).await.is_err(),
            false => client.kv().range(key_range(&large)).await.is_err(),
        };
        assert!(!join_all(fleet.iter().map(call)).await.contains(&false));
        peak.check();
    }
}

#[test]
fn small_puts_that_wait_for_a_stalled_disk_do_not_fill_the_memory() {
    let Some((mut member, peak, disk)) = start_on_slow_disk() else { return };
    let mut fleet = RawFleet::connect(&member, 200);
    disk.stall("wal");
    let turned_away = fleet.call(&mut member, 500, "Put", &put("small", vec![b'v'; 100]));
    assert!(turned_away > 0, "no put can succeed, and they do not all fit");
    assert!(member.is_running());
    peak.check();
}

#[tokio::test]
async fn a_queue_of_writes_times_out_only_if_it_does_not_move() {
    let Some(disk) = tools::or_skip(SlowDisk::new()) else { return };
    let Some(mut member) = limited(Member::prepare(&tools::server_under_test(), &[])) else { return };
    member.set_disk(&disk);
    member.restart().expect("the member starts");
    let client = member.client();
    let burst = || join_all((0..450).map(|_| client.try_put(put("large", vec![b'v'; 60_000]))));

    // The log takes 3 MiB at a time, so the last put waits for longer than the member's timeout of 7 s.
    disk.set_sync_time(SyncTime::Fixed(Duration::from_millis(900)));
    for result in burst().await {
        result.expect("every put gets its turn");
    }

    disk.stall("wal");
    for result in burst().await {
        // A put whose turn comes too late is known not to be executed, and gets the other error.
        let status = result.expect_err("the disk has stalled");
        assert!(status.message() == EtcdError::Timeout.text() || status.code() == Code::DeadlineExceeded, "{status}");
    }
}

#[tokio::test]
async fn a_small_follower_takes_no_more_entries_than_its_stalled_log_can_hold() {
    let Some(disk) = tools::or_skip(SlowDisk::new()) else { return };
    let program = Program::new("m", &tools::server_under_test());
    let mut cluster = Cluster::prepare_all(&[&program; 3], vec!["--election-timeout=5000".to_owned()]);
    let Some(mut small) = limited(cluster.members.remove(2)) else { return };
    small.set_disk(&disk);
    cluster.members.push(small);
    cluster.start_together().expect("the members start");
    cluster.members[0].id = cluster.client(0).status().await.header.expect("a header").member_id;
    cluster.move_leader(0).await;
    let received = || {
        let (_, mut response) = http::try_begin(cluster.members[2].url(), "GET", "/metrics", "").expect("it answers");
        let page = http::read_body(&mut response);
        let counters = page.lines().filter_map(|line| line.strip_prefix("etcd_network_peer_received_bytes_total{"));
        let value = |line: &str| line.rsplit(' ').next()?.parse::<f64>().ok();
        counters.map(|line| value(line).expect("a number") as usize).sum::<usize>()
    };

    // Each second, the follower lets one more entry pass.
    disk.stall("wal");
    let began = Instant::now();
    for _ in 0..30 {
        cluster.client(0).put("large", vec![b'v'; MEGABYTE]).await;
    }
    let entries = received() / MEGABYTE;
    assert!(entries <= 7 + began.elapsed().as_secs() as usize, "{entries} entries in {:?}", began.elapsed());

    disk.resume();
    cluster.agree().await;
}

#[tokio::test]
async fn the_client_that_holds_most_is_closed_when_the_limit_falls() {
    let Some((member, _)) = start() else { return };
    set_limit(&member, 4 * LIMIT_MIB);
    let limit = || http::metric(member.url(), "kvorum_memory_limit_bytes");
    until_value("the limit has risen", limit, |bytes| *bytes == Some(((4 * LIMIT_MIB) << 20) as f64)).await;

    let mut quiet = member.client().watch(watch_all()).await;
    let create = pb::WatchCreateRequest { key: vec![b'k'; 20_000].into(), ..Default::default() };
    let requests = tokio_stream::iter(std::iter::repeat_n(creation(create), 7_000));
    let mut leak =
        pb::watch_client::WatchClient::new(connect(&member)).watch(requests).await.expect("a stream").into_inner();
    for _ in 0..7_000 {
        assert!(!leak.message().await.expect("no error").expect("no end").canceled);
    }

    set_limit(&member, LIMIT_MIB);
    member.until_logged("closed a client connection, because the member was about to run out of memory").await;
    leak.message().await.expect_err("the connection is closed");
    let used = || usage::memory(member.process_id()).expect("the member runs").anonymous_bytes >> 20;
    until_value("the member fits again", used, |mebibytes| *mebibytes < LIMIT_MIB / 2).await;
    until_writable(&member.client()).await;
    assert_eq!(quiet.next().await.events.len(), 1);
}

#[tokio::test]
async fn a_member_does_not_grow_while_it_frees_cached_values_with_long_keys() {
    let Some(mut member) = limited(Member::prepare(&tools::server_under_test(), &FLAGS)) else { return };
    set_limit(&member, 512);
    member.restart().expect("the member starts");
    let client = member.client();

    // Keys that are neighbours in the index are not neighbours in memory.
    for batch in 0..800 {
        let write = |number| client.try_put(put(&format!("{number}/{batch:03000}"), vec![b'v'; 600]));
        assert!(join_all((0..20).map(write)).await.iter().all(Result::is_ok));
    }
    let cached = || http::metric(member.url(), "kvorum_memory_values_bytes");
    until_value("the values are cached", cached, |bytes| *bytes > Some(55.0 * MEGABYTE as f64)).await;
    let before = usage::memory(member.process_id()).expect("it runs").anonymous_bytes;

    let peak = Peak::of(&member);
    set_limit(&member, 170);
    until_value("most values are freed", cached, |bytes| *bytes < Some(15.0 * MEGABYTE as f64)).await;
    let growth = peak.0.load(Ordering::Relaxed).saturating_sub(before);
    assert!(growth < 20 << 20, "the member grew by {growth} bytes");
}

#[tokio::test]
async fn a_client_that_leaks_watches_is_refused_alone() {
    let Some((member, peak)) = start() else { return };
    let create = pb::WatchCreateRequest { key: vec![b'k'; 2_000].into(), ..Default::default() };
    let requests = tokio_stream::iter(std::iter::repeat_n(creation(create), 70_000));
    let mut leak =
        pb::watch_client::WatchClient::new(connect(&member)).watch(requests).await.expect("a stream").into_inner();
    let mut refusals = Vec::new();
    for _ in 0..70_000 {
        let response = leak.message().await.expect("no error").expect("no end");
        refusals.extend(response.canceled.then_some(response.cancel_reason));
    }
    peak.check();
    assert!((50_000..60_000).contains(&refusals.len()), "{} were refused", refusals.len());
    assert!(refusals.iter().all(|reason| reason == EtcdError::RequestTooManyRequests.text()));
    assert_serves_a_watch(&member).await;

    // Keys get what the watchers have left, and the rest once those are gone.
    fill(&member.client()).await;
    drop(leak);
    until_writable(&member.client()).await;
    peak.check();
}

#[tokio::test]
async fn a_client_that_leaks_streams_is_refused_alone() {
    let Some((member, peak)) = start() else { return };
    let channel = connect(&member);
    let mut client = pb::watch_client::WatchClient::new(channel.clone());
    let mut leaked = Vec::new();
    let refusal = loop {
        match client.watch(tokio_stream::pending()).await {
            Ok(stream) => leaked.push(stream),
            Err(refusal) => break refusal,
        }
        if leaked.len() > 4_000 {
            peak.check();
        }
    };
    assert_eq!(refusal.message(), EtcdError::RequestTooManyRequests.text());
    assert!(leaked.len() > 4_000, "{} streams", leaked.len());
    let renewal = tokio_stream::once(pb::LeaseKeepAliveRequest { id: 1 });
    pb::lease_client::LeaseClient::new(channel).lease_keep_alive(renewal).await.expect("leases can be renewed");
    assert_serves_a_watch(&member).await;
}

#[tokio::test]
async fn idle_connections_keep_no_buffer_of_their_last_burst() {
    let Some((member, _)) = start() else { return };
    for number in 0..15 {
        member.client().put(&number.to_string(), vec![b'v'; 3_000]).await;
    }
    let anonymous_bytes = || usage::memory(member.process_id()).expect("the member runs").anonymous_bytes;
    let before = anonymous_bytes();

    let mut idle = Vec::new();
    for _ in 0..300 {
        let client = Client::new(member.url());
        let mut watch = client.watch(pb::WatchCreateRequest { start_revision: 1, ..watch_all() }).await;
        assert_eq!(watch.next().await.events.len(), 15);
        join_all((0..20).map(|_| client.get("0"))).await;
        idle.push(watch);
    }
    let each = anonymous_bytes().saturating_sub(before) / 300;
    assert!(each < 100_000, "a connection keeps {each} bytes");
}

#[tokio::test]
async fn watchers_that_never_read_their_history_delay_no_other_one() {
    let Some((member, peak)) = start() else { return };
    for batch in 0..3 {
        member.client().put("large", vec![b'v'; MEGABYTE]).await;
        member.client().kv().txn(long_keys(batch)).await.expect("there is room");
    }
    let endpoint = Endpoint::from_shared(member.url().to_owned()).expect("a URL").initial_stream_window_size(65_535);
    let watch = async |start_revision| {
        let create = pb::WatchCreateRequest { start_revision, prev_kv: true, ..watch_all() };
        let mut client = pb::watch_client::WatchClient::new(endpoint.connect_lazy());
        client.watch(tokio_stream::once(creation(create))).await.expect("a stream").into_inner()
    };

    let mut stalled = Vec::new();
    for number in 0..400 {
        stalled.push(watch(2 + number % 6).await);
    }
    let mut reading = watch(2).await;
    let mut events = 0;
    while events < 303 {
        events += reading.message().await.expect("no error").expect("no end").events.len();
    }
    peak.check();
}

#[tokio::test]
async fn a_fleet_reads_one_large_key_beside_clients_that_never_read() {
    let Some((member, peak)) = start() else { return };
    member.client().put("small", "1").await;
    member.client().put("large", vec![b'v'; MEGABYTE]).await;
    let endpoint = Endpoint::from_shared(member.url().to_owned()).expect("a URL");
    let read = |window| {
        let channel = endpoint.clone().initial_stream_window_size(window).connect_lazy();
        tokio::spawn(async { pb::kv_client::KvClient::new(channel).range(key_range("large")).await })
    };

    let _stalled = Vec::from_iter((0..45).map(|_| read(0)));
    let held = || http::metric(member.url(), "kvorum_memory_calls_bytes");
    until_value("the stalled clients hold the memory", held, |bytes| *bytes > Some(20.0 * MEGABYTE as f64)).await;

    let fleet = Vec::from_iter((0..150).map(|_| read(65_535)));
    let waiting = || http::metric(member.url(), "kvorum_memory_waiting_calls");
    until_value("calls wait", waiting, |calls| *calls > Some(0.0)).await;
    for name in ["kvorum_memory_top_holder_bytes", "kvorum_memory_top_waiter_calls"] {
        assert!(http::metric(member.url(), &format!(r#"{name}{{client="127.0.0.1"}}"#)) > Some(0.0), "{name}");
    }
    assert_eq!(member.client().get("small").await.as_deref(), Some("1"));

    for reply in join_all(fleet).await {
        assert_eq!(reply.expect("a task").expect("every read gets its turn").into_inner().kvs[0].value.len(), MEGABYTE);
    }
    member.until_logged("whose client had stopped reading").await;
    peak.check();
}

#[tokio::test]
async fn unread_streams_of_a_few_connections_leave_room_for_others() {
    let Some((member, peak)) = start() else { return };
    for number in 0..8 {
        member.client().put(&format!("large/{number}"), vec![b'v'; MEGABYTE]).await;
    }

    let clients = [(); 2].map(|()| Client::new(member.url()));
    let mut unread = Vec::new();
    for client in clients.iter().cycle().take(200) {
        unread.push(client.kv().range_stream(whole_range()).await.expect("the call waits"));
    }
    assert_eq!(member.client().get("large/0").await.map(|value| value.len()), Some(MEGABYTE));
    peak.check();
}

#[tokio::test]
async fn deleted_keys_take_no_more_memory_than_before_even_after_a_restart() {
    let Some((mut member, _)) = start() else { return };
    let index_bytes = |member: &Member| http::metric(member.url(), "kvorum_memory_index_bytes").unwrap_or(0.0);
    for batch in 0..5 {
        member.client().kv().txn(keys(batch, 8)).await.expect("there is room");
    }
    let restart = async |member: &mut Member| {
        member.stop();
        member.restart().expect("the member starts");
        until_value("the index is measured", || index_bytes(member), |bytes| *bytes > 0.0).await;
        index_bytes(member)
    };

    let before = restart(&mut member).await;
    delete_all(&Client::new(member.url())).await;
    assert_eq!(restart(&mut member).await, before);
}

#[tokio::test]
async fn a_member_with_a_failing_archive_has_room_for_its_buffer() {
    let Some(mut member) = limited(Member::prepare(&tools::server_under_test(), &[])) else { return };
    let archive = member.folder().file("archive");
    member.set_flags([&FLAGS[..], &["--archive", &archive]].concat().into_iter().map(Into::into).collect());
    member.restart().expect("it starts");
    let archived = || http::metric(member.url(), "kvorum_archive_revision");
    until_value("the archive has begun", archived, |revision| *revision > Some(0.0)).await;
    std::fs::rename(&archive, member.folder().join("moved")).expect("it can be moved");
    std::fs::write(&archive, "no folder").expect("it can be written");

    let peak = Peak::of(&member);
    for _ in 0..70 {
        member.client().put("large", vec![b'v'; MEGABYTE]).await;
    }
    fill(&member.client()).await;
    delete_all(&member.client()).await;
    peak.check();
}

#[tokio::test]
async fn a_burst_of_lease_grants_is_served() {
    let Some((member, peak)) = start() else { return };
    let client = member.client();
    client.put("connected", "1").await;
    let grant = async |_| client.lease().lease_grant(pb::LeaseGrantRequest { ttl: 600, id: 0 }).await;
    for granted in join_all((0..3_000).map(grant)).await {
        granted.expect("a grant takes little memory");
    }
    peak.check();
}

#[tokio::test]
async fn a_short_read_from_the_disk_passes_long_ones() {
    let Some((member, _)) = start() else { return };
    let flood = member.client();
    flood.put("small", "1").await;
    for batch in 0..30 {
        flood.kv().txn(long_keys(batch)).await.expect("there is room");
    }
    flood.compact(1, true).await.expect("a compaction commits the database");

    // A range counts in this metric once its values are read, however slowly its client receives them.
    let reads = || {
        let name = "etcd_server_request_duration_seconds_count{success=\"true\",type=\"Range\"}";
        http::metric(member.url(), name).unwrap_or(0.0)
    };
    let list = |_| {
        let mut client = flood.kv();
        tokio::spawn(async move { client.range(whole_range()).await.map(drop) })
    };
    let _lists = Vec::from_iter((0..300).map(list));
    until_value("the lists are being read", reads, |count| *count > 4.0).await;
    // One of two new connections shares the thread of the flood.
    let quiet = [(); 2].map(|()| Client::new(member.url()));
    join_all(quiet.iter().map(|client| client.get("small"))).await;
    assert!(reads() < 250.0, "{} reads were first", reads());
}

#[tokio::test]
async fn a_watcher_gets_a_deletion_that_is_larger_than_the_memory() {
    let Some((member, peak)) = start() else { return };
    for number in 0..140 {
        member.client().put(&format!("large/{number}"), vec![b'v'; MEGABYTE]).await;
    }
    let mut watch = member.client().watch(pb::WatchCreateRequest { prev_kv: true, ..watch_all() }).await;
    delete_all(&member.client()).await;

    let previous = watch.next().await.events.into_iter().filter_map(|event| event.prev_kv);
    assert_eq!(previous.map(|previous| previous.value.len()).collect::<Vec<_>>(), [MEGABYTE; 140]);
    peak.check();
}

#[tokio::test]
async fn with_auto_reclaim_three_members_take_a_hundred_times_their_quota() {
    let program = Program::new("m", &tools::server_under_test());
    let cluster =
        Cluster::bootstrap(&[&program; 3], &[FLAGS[0], "--auto-reclaim", "--quota-backend-bytes=1000000"]).await;
    let overwrite = async |member: usize| {
        for _ in 0..700 {
            cluster.client(member).put(&member.to_string(), vec![b'v'; 50_000]).await;
        }
    };
    join_all((0..3).map(overwrite)).await;
    assert!(cluster.members.iter().any(|member| member.log().contains("compacted the oldest history")));

    // Live data still stop writes, and deleting them is enough to resume.
    fill(&cluster.client(0)).await;
    delete_all(&cluster.client(0)).await;
    until_writable(&cluster.client(0)).await;
}

#[tokio::test]
async fn a_write_waits_only_until_a_compaction_has_made_room_and_then_has_its_whole_timeout() {
    // A hurried compaction then frees 100 KB a second, and outlasts the member's timeout of 7 s.
    let slow = ["--compaction-batch-limit=8", "--compaction-sleep-interval=32s"];
    let flags = [&slow[..], &["--auto-reclaim", "--quota-backend-bytes=4000000", "--backend-batch-limit=1"]].concat();
    let Some(disk) = tools::or_skip(SlowDisk::new()) else { return };
    let mut member = Member::prepare(&tools::server_under_test(), &flags);
    member.set_disk(&disk);
    member.restart().expect("the member starts");
    let client = member.client();
    let room = async || 4_000_000 - client.status().await.db_size_in_use;
    while room().await > 100_000 {
        client.put("a", vec![b'v'; 25_000]).await;
    }
    let has_begun = async || Some(room().await).filter(|room| *room > 150_000).ok_or("nothing is freed");
    let room = until("the compaction frees space", has_begun).await as usize;

    // The put waits 2.5 s for room, and then 5 s for the log.
    disk.stall("wal");
    let slow_log = async {
        tokio::time::sleep(Duration::from_millis(6_500)).await;
        assert!(disk.has_stalled_sync(), "the put has reached the log");
        tokio::time::sleep(Duration::from_secs(1)).await;
        disk.resume();
    };
    tokio::join!(client.put("a", vec![b'v'; room + 250_000]), slow_log);
}

#[tokio::test]
async fn with_auto_reclaim_a_file_shrinks_when_most_of_it_is_free() {
    for left_bytes in [MEGABYTE, 1] {
        let member = Member::start(&tools::server_under_test(), &[FLAGS[0], "--auto-reclaim"]).expect("it starts");
        for _ in 0..40 {
            member.client().put("large", vec![b'v'; MEGABYTE]).await;
        }
        member.client().put("large", vec![b'v'; left_bytes]).await;
        member.client().compact(42, true).await.expect("nothing was compacted far from the quota");
        member.until_logged("finished defragmenting").await;
        assert!(member.client().status().await.db_size < 5 * MEGABYTE as i64);
    }
}

#[tokio::test]
async fn a_follower_that_reclaims_learns_what_the_archive_has() {
    let (program, archive) = (Program::new("m", &tools::server_under_test()), kvorum_testkit::Folder::new());
    let flags = [FLAGS[0], "--auto-reclaim", "--archive", &archive.file("archive")];
    let mut cluster = Cluster::bootstrap(&[&program; 3], &flags).await;
    cluster.members[2].stop();
    until_writable(&cluster.client(0)).await;
    let small = &mut cluster.members[2];
    small.set_flags([&flags[..], &["--quota-backend-bytes=1000000"]].concat().into_iter().map(Into::into).collect());
    small.restart().expect("it starts");

    let client = Client::new(small.url());
    for _ in 0..30 {
        client.put("a", vec![b'v'; 100_000]).await;
    }
    assert!(small.log().contains("compacted the oldest history"));
}

#[tokio::test]
async fn auto_reclaim_keeps_what_the_archive_lacks() {
    let mut member = Member::prepare(&tools::server_under_test(), &[]);
    let archive = member.folder().file("archive");
    member.set_flags(["--auto-reclaim", "--quota-backend-bytes=1000000", "--archive", &archive].map(Into::into).into());
    member.restart().expect("it starts");
    let overwrite = async || member.client().try_put(put("a", vec![b'v'; 100_000])).await;
    for _ in 0..30 {
        overwrite().await.expect("a working archive only delays writes");
    }

    std::fs::rename(&archive, member.folder().join("moved")).expect("it can be moved");
    std::fs::write(&archive, "no folder").expect("it can be written");
    let unarchived = member.client().status().await.header.expect("a header").revision + 1;
    until("the quota is reached", async || overwrite().await.err().ok_or("the put succeeded")).await;
    let oldest = pb::RangeRequest { revision: unarchived - 1, ..key_range("a") };
    member.client().kv().range(oldest).await.expect("the revision is not compacted");
}
