//! A member's database is damaged, while the member runs or while it is stopped.

use std::path::{Path, PathBuf};
use std::time::Duration;

use kvorum_api::etcdserverpb as pb;
use kvorum_interop::releases::Release;
use kvorum_testkit::client::{key_range, put, watch_all};
use kvorum_testkit::command::{self, Outcome};
use kvorum_testkit::process::{Cluster, Member, Program, Proxy, QUICK_ELECTIONS, prepare_to_join};
use kvorum_testkit::wait::{until, until_value};
use kvorum_testkit::{Folder, damage, http, tools};
use tonic::Code;

use crate::outages::{ask_as_console, assert_looks_dead};

const VALUE: &[u8] = b"balance=1000";
const DAMAGED: &str = "kvorum_database_damaged";

/// Every value is soon read from the database file.
const ON_DISK: &[&str] = &["--value-budget-bytes=0", "--backend-batch-interval=10ms", QUICK_ELECTIONS];

fn data_dir(member: &Member) -> PathBuf {
    member.folder().join("data")
}

fn control(urls: &[&str], line: &str) -> Outcome {
    let mut command = command::kvorumctl();
    command.args(["--endpoints", &urls.join(",")]).args(line.split(' '));
    command::finish(command, "")
}

fn utility(line: &str) -> Outcome {
    let mut command = command::kvorumutl();
    command.args(line.split(' '));
    command::finish(command, "")
}

/// Puts the value into a page of its own, which no later commit copies.
async fn put_account(member: &Member) -> i64 {
    member.client().put("account", [&[b'.'; 5_000][..], VALUE].concat()).await
}

async fn wait_until_withdrawn(member: &Member) {
    until_value("the member withdraws", || http::metric(member.url(), DAMAGED), |value| *value == Some(1.0)).await;
}

fn causes(urls: &[&str]) -> Vec<String> {
    let findings = control(urls, "why -w json").json()["findings"].as_array().cloned().unwrap_or_default();
    findings.iter().map(|finding| finding["cause"].as_str().expect("a cause").to_owned()).collect()
}

fn has_value(backup: &Path) -> bool {
    std::fs::read(backup).expect("a backup").windows(VALUE.len()).any(|window| window == VALUE)
}

/// The length of such a reply is found without reading its values, so the member meets the damage while it sends.
#[tokio::test]
async fn damage_in_the_middle_of_a_long_reply_is_a_reason_to_try_another_member() {
    let member = Member::start(&tools::server_under_test(), ON_DISK).expect("it starts");
    for number in 0..12 {
        member.client().put(&format!("a{number}"), vec![b'.'; 1_000_000]).await;
    }
    put_account(&member).await;
    damage::settle(&member).await;
    damage::flip_bit(&data_dir(&member), VALUE);

    let all = pb::RangeRequest { range_end: "b".into(), ..key_range("a") };
    let read = member.client().kv().max_decoding_message_size(usize::MAX).range(all).await;
    assert_eq!(read.map(drop).expect_err("a value is damaged").code(), Code::Unavailable);
}

#[tokio::test]
async fn the_gateway_leaves_out_a_damaged_member() {
    let cluster = Cluster::bootstrap(&[&Program::under_test(); 3], ON_DISK).await;
    let victim = &cluster.members[0];
    put_account(victim).await;
    damage::settle(victim).await;
    damage::flip_bit(&data_dir(victim), VALUE);
    victim.client().kv().range(key_range("account")).await.expect_err("the value is damaged");
    wait_until_withdrawn(victim).await;

    let urls: Vec<&str> = cluster.members.iter().map(Member::url).collect();
    let gateway = Proxy::start(&tools::server_under_test(), "gateway", &urls, &[]).expect("the gateway starts");
    until("two turns of new connections take a write", async || {
        for _ in 0..2 * urls.len() {
            gateway.client().try_put(put("key", "")).await?;
        }
        Ok::<(), tonic::Status>(())
    })
    .await;
}

#[tokio::test]
async fn a_damaged_leader_withdraws_and_keeps_the_quorum() {
    let mut cluster = Cluster::bootstrap(&[&Program::under_test(); 3], ON_DISK).await;
    put_account(&cluster.members[0]).await;
    damage::settle(&cluster.members[0]).await;
    cluster.move_leader(0).await;
    let victim = &cluster.members[0];
    let mut watch = victim.client().watch(watch_all()).await;
    damage::flip_bit(&data_dir(victim), VALUE);

    let read = victim.client().kv().range(key_range("account")).await;
    assert_eq!(read.expect_err("the value is damaged").code(), Code::Unavailable);
    wait_until_withdrawn(victim).await;
    assert_eq!(watch.end().await.code(), Code::Unavailable);
    assert_looks_dead(victim);
    let (code, refusal) = ask_as_console(victim, "/v3/kv/put", r#"{"key":"YQ=="}"#);
    assert!(code == 503 && refusal.contains("is damaged"), "{code}: {refusal}");
    let mut backup = command::kvorumctl();
    backup.args(["--endpoints", victim.url(), "snapshot", "save"]).arg(victim.folder().join("backup.db"));
    command::finish(backup, "").check(5, &["is damaged"]);

    // Everything that an operator looks at says so, but nothing restarts the member.
    for page in ["/readyz", "/health"] {
        let (code, text) = http::get(victim.url(), page);
        assert!(code == 503 && text.contains("database is damaged"), "{page}: {text}");
    }
    assert_eq!(http::get(victim.url(), "/livez").0, 200);
    control(&[victim.url()], "endpoint status").check(0, &["database is damaged"]);
    assert!(causes(&[cluster.members[1].url()]).contains(&"damaged-database".to_owned()));
    assert!(victim.log().contains("revision 2_0 does not match its checksum"));

    // With one healthy member gone, the other one can lead and commit only with the damaged member's help.
    cluster.members[2].kill();
    let healthy = cluster.client(1);
    until("the healthy member leads and takes a write", async || {
        let leads = healthy.try_status().await?.leader == cluster.members[1].id;
        if leads { healthy.try_put(put("after", "")).await } else { Err(tonic::Status::unavailable("another leads")) }
    })
    .await;
    assert!(healthy.get("account").await.expect("a value").as_bytes().ends_with(VALUE));
    let alarms = healthy.maintenance().alarm(pb::AlarmRequest::default()).await.expect("the alarms");
    assert_eq!(alarms.into_inner().alarms, []);
}

#[tokio::test]
async fn a_backup_of_a_damaged_member_fails_and_the_tool_tries_another() {
    let cluster = Cluster::bootstrap(&[&Program::under_test(); 3], &ON_DISK[..2]).await;
    put_account(&cluster.members[0]).await;
    cluster.move_leader(0).await;
    // The tool prefers followers.
    for follower in &cluster.members[1..] {
        damage::settle(follower).await;
        damage::flip_bit(&data_dir(follower), VALUE);
    }

    let folder = Folder::new();
    let backup = folder.join("backup.db");
    let save = format!("snapshot save {}", backup.display());
    let urls: Vec<&str> = cluster.members.iter().map(Member::url).collect();
    control(&urls, &save).check(0, &["does not match its checksum", "Snapshot saved"]);
    assert!(has_value(&backup));

    std::fs::remove_file(&backup).expect("it exists");
    control(&urls[1..2], &save).check(5, &["is damaged"]);
    assert!(!backup.exists());
}

#[tokio::test]
async fn a_damaged_member_survives_a_compaction_and_raises_no_alarm() {
    let flags = ["--backend-batch-interval=10ms", "--compact-hash-check-time=100ms", "--corrupt-check-time=100ms"];
    let mut cluster = Cluster::bootstrap(&[&Program::under_test(); 3], &flags).await;
    put_account(&cluster.members[0]).await;
    cluster.move_leader(0).await;
    damage::settle(&cluster.members[2]).await;
    damage::flip_bit(&data_dir(&cluster.members[2]), VALUE);

    let leader = cluster.client(0);
    leader.compact(leader.put("other", "").await, true).await.expect("a compaction");
    wait_until_withdrawn(&cluster.members[2]).await;
    let checks = || cluster.members[0].log().matches("finished peer corruption check").count();
    let before = checks();
    until_value("the leader has compared the members three more times", checks, |count| *count >= before + 3).await;
    assert!(cluster.members[2].is_running());

    // The member goes on compacting, or it would reach the quota before the others.
    let revision = leader.put("other", "").await;
    leader.compact(revision, true).await.expect("a compaction");
    let has_compacted = |line: &str| {
        line.contains("finished scheduled compaction") && line.contains(&format!("revision\":{revision},"))
    };
    until_value("the damaged member compacts", || cluster.members[2].log().lines().any(has_compacted), |has| *has)
        .await;
}

#[tokio::test]
async fn the_scrub_finds_damage_that_no_request_meets() {
    let flags = ["--backend-batch-interval=10ms", "--scrub-interval=1ms"];
    let member = Member::start(&tools::server_under_test(), &flags).expect("the member starts");
    put_account(&member).await;
    damage::settle(&member).await;
    let scrubs = || http::metric(member.url(), "kvorum_database_scrubs_total");
    let before = scrubs();
    until_value("a scrub finds nothing", scrubs, |count| *count > before).await;
    assert_eq!(http::metric(member.url(), DAMAGED), Some(0.0));

    damage::flip_bit(&data_dir(&member), VALUE);
    wait_until_withdrawn(&member).await;
}

/// A member with three revisions of one key in its only page of revisions, and none of them in memory. The history
/// is compacted at the revision `compacted`, if that is given.
async fn member_with_revisions(compacted: Option<i64>) -> Member {
    let mut member = Member::start(&tools::server_under_test(), ON_DISK).expect("the member starts");
    for value in ["first value", "second value", "third value"] {
        member.client().put("key", value).await;
    }
    if let Some(revision) = compacted {
        member.client().compact(revision, true).await.expect("a compaction");
    }
    member.stop();
    member.restart().expect("the member starts");
    member
}

/// Makes the page of revisions look as it did before the last put. All its records still match their checksums.
fn hide_last_revision(member: &Member) {
    let file = std::fs::read(data_dir(member).join("member/backend/data.mdb")).expect("a database");
    for page in file.chunks(4096).filter(|page| page.windows(11).any(|window| window == b"third value")) {
        // Byte 12 of a page is the low byte of the end of its list of records.
        let mut header = page[..16].to_vec();
        header[12] -= 2;
        damage::replace(&data_dir(member), &page[..16], &header);
    }
}

#[tokio::test]
async fn a_watch_of_the_history_skips_no_event_of_an_outdated_page() {
    let member = member_with_revisions(None).await;
    hide_last_revision(&member);
    let mut watch = member.client().watch(pb::WatchCreateRequest { start_revision: 2, ..watch_all() }).await;
    assert_eq!(watch.end().await.code(), Code::Unavailable);
    wait_until_withdrawn(&member).await;
}

#[tokio::test]
async fn no_hash_omits_the_records_of_an_outdated_page() {
    for compacted in [None, Some(3)] {
        let member = member_with_revisions(compacted).await;
        hide_last_revision(&member);
        member.client().maintenance().hash_kv(pb::HashKvRequest::default()).await.expect_err("a record is missing");
        wait_until_withdrawn(&member).await;
    }
}

#[tokio::test]
async fn no_watch_and_no_hash_gets_half_a_transaction() {
    for is_watch in [true, false] {
        let mut member = Member::start(&tools::server_under_test(), ON_DISK).expect("the member starts");
        let put = |key: &str| pb::request_op::Request::RequestPut(kvorum_testkit::client::put(key, "third value"));
        let success = ["debit", "credit"].map(|key| pb::RequestOp { request: Some(put(key)) }).into();
        member.client().kv().txn(pb::TxnRequest { success, ..Default::default() }).await.expect("a transaction");
        member.stop();
        member.restart().expect("the member starts");

        hide_last_revision(&member);
        if is_watch {
            let mut watch = member.client().watch(pb::WatchCreateRequest { start_revision: 2, ..watch_all() }).await;
            assert_eq!(watch.end().await.code(), Code::Unavailable);
        } else {
            member.client().maintenance().hash_kv(pb::HashKvRequest::default()).await.expect_err("a record is missing");
        }
        wait_until_withdrawn(&member).await;
    }
}

#[tokio::test]
async fn no_event_lacks_a_previous_value_whose_key_is_damaged() {
    let member = member_with_revisions(None).await;
    damage::replace(&data_dir(&member), b"\0\0\x03_\0\0\0\0\0\0\0\0", b"\0\0\x03_\0\0\0\0\0\0\0\x01");
    let request = pb::WatchCreateRequest { start_revision: 4, prev_kv: true, ..watch_all() };
    assert_eq!(member.client().watch(request).await.end().await.code(), Code::Unavailable);
    wait_until_withdrawn(&member).await;
}

#[tokio::test]
async fn verify_refuses_a_log_that_ends_before_its_database() {
    let mut member = Member::start(&tools::server_under_test(), &[]).expect("the member starts");
    member.client().put("key", [b'v'; 20_000]).await;
    member.stop();
    let data = data_dir(&member);
    let segment =
        std::fs::File::options().write(true).open(data.join("member/wal/0000000000000000-0000000000000000.wal"));
    segment.and_then(|segment| segment.set_len(8_192)).expect("the log is cut");

    utility(&format!("verify --data-dir {}", data.display())).check(1, &["log"]);
}

#[tokio::test]
async fn a_stopped_member_with_damage_does_not_start_and_can_be_salvaged() {
    let mut member = Member::start(&tools::server_under_test(), &[]).expect("the member starts");
    put_account(&member).await;
    member.client().put("intact", "yes").await;
    member.stop();
    let data = data_dir(&member);
    let verify = format!("verify --data-dir {}", data.display());
    utility(&verify).check(0, &["are intact"]);

    damage::flip_bit(&data, VALUE);
    member.restart().expect_err("the database is damaged");
    let log = member.log();
    assert!(log.contains("revision 2_0 does not match its checksum") && log.contains("--salvage"), "{log}");
    utility(&verify).check(1, &["revision 2_0 does not match its checksum", "--salvage"]);

    let backup = member.folder().join("salvaged.db");
    let salvage = format!("{verify} --salvage {}", backup.display());
    utility(&salvage).check(0, &["revision 2_0", "Saved the intact records"]);
    utility(&salvage).check(1, &["exists already"]);

    let mut restored = Member::prepare(&tools::server_under_test(), &[]);
    let target = data_dir(&restored);
    utility(&format!("snapshot restore {} --data-dir {}", backup.display(), target.display())).check(0, &[]);
    restored.restart().expect("the restored member starts");
    let client = restored.client();
    assert_eq!((client.get("account").await, client.get("intact").await), (None, Some("yes".to_owned())));
}

#[tokio::test]
async fn a_lone_member_rebuilds_a_database_that_was_moved_away_from_its_complete_log() {
    let mut member = Member::start(&tools::server_under_test(), &[]).expect("the member starts");
    put_account(&member).await;
    member.stop();
    damage::flip_bit(&data_dir(&member), VALUE);
    std::fs::rename(data_dir(&member).join("member/backend"), member.folder().join("damaged")).expect("it is moved");

    member.restart().expect("the member starts");
    assert!(member.client().get("account").await.expect("a value").as_bytes().ends_with(VALUE));
}

/// A cluster of a release without checksums, in which a bit of the member `damaged` has flipped. To that member, the
/// result is a value like any other.
async fn old_cluster_with_damage(previous_server: &Path, size: usize, damaged: usize) -> Cluster {
    let mut cluster = Cluster::bootstrap(&vec![&Program::new("previous", previous_server); size], &[]).await;
    put_account(&cluster.members[0]).await;
    cluster.agree().await;

    let member = &mut cluster.members[damaged];
    member.stop();
    damage::flip_bit(&data_dir(member), VALUE);
    member.restart().expect("the member starts");
    cluster.leader().await;
    cluster
}

/// Stops all members first, because that release cannot run beside this one.
fn upgrade(cluster: &mut Cluster) {
    for member in &mut cluster.members {
        member.stop();
    }
    for member in &mut cluster.members {
        member.set_program(&tools::server_under_test(), &[]);
        member.launch().expect("the member starts");
    }
}

fn data_format(member: &Member) -> String {
    std::fs::read_to_string(data_dir(member).join("member/data-format")).expect("a file")
}

/// Two upgraded members that differ. Both serve, and neither gets checksums, not even by a defragmentation.
async fn upgraded_tie(previous_server: &Path) -> Cluster {
    let mut cluster = old_cluster_with_damage(previous_server, 2, 1).await;
    upgrade(&mut cluster);
    for member in &mut cluster.members {
        member.wait_until_ready(Duration::from_secs(60)).expect("the member serves");
    }

    control(&[cluster.members[1].url()], "defrag").check(0, &["Finished"]);
    assert!(cluster.members.iter().all(|member| data_format(member) == "1\n"));
    assert!(causes(&[cluster.members[0].url()]).contains(&"no-checksums".to_owned()));
    cluster
}

#[tokio::test]
async fn an_upgrade_adds_checksums_only_to_data_that_the_peers_have_too() {
    let Some(previous) = tools::or_skip(Release::last_without_checksums().programs()) else { return };
    let mut cluster = old_cluster_with_damage(&previous.server, 3, 2).await;
    upgrade(&mut cluster);

    for member in &cluster.members[..2] {
        until_value("the database is converted", || data_format(member), |format| format == "2\n\n").await;
        assert_serves_sound_value(member).await;
    }
    cluster.members[2].until_logged("its keys differ from those on which other members agree").await;
    wait_until_withdrawn(&cluster.members[2]).await;
    assert_eq!(data_format(&cluster.members[2]), "1\n");
}

/// Lets the first member lead, and starts a new member, which needs that leader's database.
async fn join_first_member(cluster: &mut Cluster, is_learner: bool) -> Member {
    cluster.move_leader(0).await;
    let mut joiner = cluster.prepare(&Program::under_test());
    let request = pb::MemberAddRequest { peer_urls: vec![joiner.peer_url().to_owned()], is_learner };
    let added = until("it is added", async || cluster.client(0).cluster().member_add(request.clone()).await).await;
    prepare_to_join(&mut joiner, &added.into_inner().members);
    joiner.launch().expect("it starts");
    joiner
}

async fn assert_serves_sound_value(member: &Member) {
    let read = pb::RangeRequest { serializable: true, ..key_range("account") };
    let reply = until("the new member serves", async || member.client().kv().range(read.clone()).await).await;
    assert!(reply.into_inner().kvs[0].value.ends_with(VALUE));
}

async fn check_joiner_waits_until_one_side_is_gone(is_learner: bool) {
    let Some(previous) = tools::or_skip(Release::last_without_checksums().programs()) else { return };
    let mut cluster = upgraded_tie(&previous.server).await;
    let joiner = join_first_member(&mut cluster, is_learner).await;
    cluster.members[0].until_logged(r#""sends-database":false"#).await;

    let reply = cluster.client(1).kv().range(key_range("account")).await.expect("the damage goes unnoticed");
    let damaged = reply.into_inner().header.expect("a header").member_id;
    if is_learner {
        control(&[cluster.members[0].url()], &format!("member remove {damaged:x}")).check(0, &["removed"]);
    } else {
        // The quorum needs the joiner from now on.
        cluster.members[1].kill();
    }
    assert_serves_sound_value(&joiner).await;
}

#[tokio::test]
async fn in_a_tie_without_checksums_a_learner_waits_until_one_side_is_removed() {
    check_joiner_waits_until_one_side_is_gone(true).await;
}

#[tokio::test]
async fn in_a_tie_without_checksums_a_voter_waits_until_the_quorum_needs_it() {
    check_joiner_waits_until_one_side_is_gone(false).await;
}
