//! Members that get their data back by themselves: with `--auto-repair`, or after all disks went back to older copies.

mod late_founder;
mod lost_majority;
mod split_brain;
mod two_faults;
mod unpublished;
mod waits;

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use kvorum_api::etcdserverpb as pb;
use kvorum_interop::damage_trial;
use kvorum_interop::faults::why::is_harmful;
use kvorum_testkit::client::{key_range, put};
use kvorum_testkit::process::{Cluster, Member, Program, QUICK_ELECTIONS, Signal, initial_cluster, prepare_to_join};
use kvorum_testkit::wait::{run, until, until_value};
use kvorum_testkit::{Client, command, damage, http, tools};
use serde_json::Value;

const VALUE: &str = "balance=1000";
const REPAIR: &str = "--auto-repair";
const NO_WAIT: &str = "--wait-for-founders=false";
const SLOW_ELECTIONS: &str = "--election-timeout=5000";

/// With these flags a log soon loses its beginning, so that it cannot rebuild the database. A new member gets a
/// database.
const SHORT_LOG: [&str; 5] = [
    "--snapshot-catchup-entries=1",
    "--wal-segment-bytes=4096",
    "--snapshot-count=5",
    "--max-wals=1",
    "--max-snapshots=1",
];
const QUICK: [&str; 3] = [QUICK_ELECTIONS, "--backend-batch-interval=10ms", "--scrub-interval=1ms"];

fn data(member: &Member) -> PathBuf {
    member.folder().join("data")
}

/// The names of the folders into which repairs have moved the member's files.
fn kept_folders(member: &Member) -> Vec<PathBuf> {
    let children = std::fs::read_dir(data(member)).into_iter().flatten().flatten();
    let kept = children.filter(|child| child.file_name().to_string_lossy().starts_with("before-repair-"));
    kept.map(|child| child.path()).collect()
}

/// Three members that have the key `account`, and whose logs have lost their beginning.
async fn cluster_with(flags: &[&str]) -> Cluster {
    let cluster = Cluster::bootstrap(&[&Program::under_test(); 3], &[&SHORT_LOG[..], &QUICK, flags].concat()).await;
    put_account(&cluster.members[0]).await;
    for member in &cluster.members {
        until("the log has lost its beginning", async || {
            member.client().put("filler", [0; 3_000]).await;
            let first = data(member).join("member/wal/0000000000000000-0000000000000000.wal");
            if first.exists() { Err("it has not") } else { Ok(()) }
        })
        .await;
    }
    cluster
}

/// Puts the value into a page of its own, which no later commit copies.
async fn put_account(member: &Member) {
    member.client().put("account", format!("{:5000}{VALUE}", "")).await;
    until_value("the value is stored", || damage::is_stored(&data(member), VALUE.as_bytes()), |is| *is).await;
}

fn flip_bit(member: &Member) {
    damage::flip_bit(&data(member), VALUE.as_bytes());
}

fn lose_disk(member: &mut Member) {
    member.kill();
    std::fs::remove_dir_all(data(member)).expect("it exists");
}

/// Waits until the member serves a linearizable read, which a learner does not. Returns its id and the value.
async fn read(member: &Member, key: &str) -> (u64, Option<String>) {
    let reply = until("the member serves", async || Client::new(member.url()).kv().range(key_range(key)).await).await;
    let reply = reply.into_inner();
    let value = reply.kvs.first().map(|found| String::from_utf8_lossy(&found.value).trim().to_owned());
    (reply.header.expect("a header").member_id, value)
}

async fn ids(member: &Member) -> Vec<u64> {
    let list = Client::new(member.url()).cluster().member_list(pb::MemberListRequest { linearizable: false }).await;
    list.expect("a member list").into_inner().members.iter().map(|member| member.id).collect()
}

/// Waits until the member votes under a new id, and has the data.
async fn assert_replaced(member: &mut Member) {
    member.until_logged("the repair of this member is complete").await;
    let (id, value) = read(member, "account").await;
    assert_eq!(value.as_deref(), Some(VALUE));
    let listed = ids(member).await;
    assert!(id != member.id && listed.contains(&id) && listed.len() == 3, "{id:x} in {listed:x?}");
    member.id = id;
    assert_why_reports_repair(member).await;
}

/// `why` must say that the member was repaired, and give no advice that was meant for the member without its data.
async fn assert_why_reports_repair(member: &Member) {
    until("`why` says that the member was repaired", async || {
        let mut why = command::kvorumctl();
        why.args(["why", "--endpoints", member.url(), "-w", "json"]);
        let output = tokio::task::spawn_blocking(move || why.output()).await.expect("no panic").expect("it runs");
        let answer: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();

        let findings = || answer["findings"].as_array().into_iter().flatten();
        assert_eq!(findings().find(|finding| is_harmful(finding)), None);
        let is_repair = |one: &Value| one["cause"] == "repaired-member" && one.to_string().contains("was repaired");
        if findings().any(is_repair) { Ok(()) } else { Err(format!("{answer:#}")) }
    })
    .await;
}

#[test]
fn a_running_leader_with_damage_replaces_itself_and_keeps_its_files() {
    run(async {
        let mut cluster = cluster_with(&[REPAIR]).await;
        cluster.move_leader(0).await;
        flip_bit(&cluster.members[0]);
        assert_replaced(&mut cluster.members[0]).await;

        let [kept] = &kept_folders(&cluster.members[0])[..] else { panic!("one folder is kept") };
        let mut verify = command::kvorumutl();
        verify.args(["verify", "--data-dir"]).arg(kept);
        command::finish(verify, "").check(1, &["does not match its checksum"]);
    });
}

#[test]
fn a_member_whose_database_file_is_missing_is_repaired() {
    run(async {
        let mut cluster = cluster_with(&[REPAIR]).await;
        let victim = &mut cluster.members[2];
        victim.client().maintenance().defragment(pb::DefragmentRequest {}).await.expect("it is defragmented");
        victim.stop();
        std::fs::remove_file(data(victim).join("member/backend.1/data.mdb")).expect("it exists");
        victim.launch().expect("it starts");
        assert_replaced(victim).await;
    });
}

#[test]
fn a_flipped_digit_of_the_data_format_is_repaired() {
    run(async {
        for (file, before) in [("data-format", ""), ("backend/data.mdb", "kvorum-data-format")] {
            let mut cluster = cluster_with(&[REPAIR]).await;
            let member = &mut cluster.members[0];
            member.stop();
            let path = data(member).join("member").join(file);
            let mut bytes = std::fs::read(&path).expect("it exists");
            for at in 0..bytes.len() {
                if bytes[at] == b'2' && bytes[..at].ends_with(before.as_bytes()) {
                    bytes[at] = b'3';
                }
            }
            std::fs::write(path, bytes).expect("it is writable");
            member.launch().expect("it starts");
            assert_replaced(member).await;
        }
    });
}

#[test]
fn a_second_repair_within_a_day_waits_for_the_operator() {
    run(async {
        let mut cluster = cluster_with(&[REPAIR]).await;
        let victim = &mut cluster.members[2];
        lose_disk(victim);
        victim.launch().expect("it starts");
        assert_replaced(victim).await;

        until_value("the value is stored", || damage::is_stored(&data(victim), VALUE.as_bytes()), |is| *is).await;
        flip_bit(victim);
        victim.until_logged("repaired less than a day ago").await;
        assert!(ids(&cluster.members[0]).await.contains(&cluster.members[2].id));

        let victim = &mut cluster.members[2];
        std::fs::remove_file(data(victim).join("repair")).expect("the note exists");
        until_value("it is repaired again", || victim.log().matches("it votes again").count(), |n| *n == 2).await;
        assert_replaced(victim).await;
    });
}

/// kubeadm's first member keeps the flags of a cluster of one, and its second member those of a cluster of two.
#[test]
fn a_member_with_an_empty_disk_returns_although_its_flags_are_older_than_the_cluster() {
    run(async {
        let mut cluster = cluster_with(&[REPAIR]).await;
        for index in 0..2 {
            let named = initial_cluster(&cluster.members[..=index]);
            let member = &mut cluster.members[index];
            member.set_initial_cluster(named, index > 0);
            lose_disk(member);
            member.launch().expect("it starts");
            assert_replaced(member).await;
        }
    });
}

#[test]
fn a_member_replaces_itself_among_members_of_etcd_with_tls_and_authentication() {
    run(async {
        let Some(etcd) = tools::or_skip(tools::etcd()) else { return };
        let etcd = Program::new("etcd", &etcd);
        let flags = [QUICK_ELECTIONS, "--peer-auto-tls", "--bcrypt-cost=4"];
        let mut cluster = Cluster::bootstrap(&[&Program::under_test(), &etcd, &etcd], &flags).await;
        let control = |member: &Member, line: &str| {
            let mut command = command::kvorumctl();
            command.args(["--endpoints", member.url()]).args(line.split(' '));
            command::finish(command, "")
        };
        for line in ["put key stored", "user add root:secret", "user grant-role root root", "auth enable"] {
            control(&cluster.members[0], line).check(0, &[]);
        }

        let victim = &mut cluster.members[0];
        assert!(victim.peer_url().starts_with("https"));
        lose_disk(victim);
        victim.set_flags(flags.iter().chain([&REPAIR]).map(ToString::to_string).collect());
        victim.launch().expect("it starts");
        victim.until_logged("the repair of this member is complete").await;
        control(victim, "--user=root:secret get key").check(0, &["stored"]);
    });
}

fn copy_disk(member: &mut Member, name: &str) {
    member.stop();
    copy_files(member, name);
    member.restart().expect("it starts");
}

fn copy_files(member: &Member, name: &str) {
    tools::run(Command::new("cp").arg("-R").args([data(member), member.folder().join(name)])).expect("it is copied");
}

/// Starts a member for the second time, and waits until its raft runs. Does not wait for a leader.
async fn launch_again(member: &mut Member) {
    member.launch().expect("it starts");
    let starts = || member.log().matches("now serving peer/client/metrics").count();
    until_value("the member has started again", starts, |count| *count == 2).await;
}

fn timers(heartbeat_milliseconds: u32, election_milliseconds: u32) -> Vec<String> {
    vec![
        format!("--heartbeat-interval={heartbeat_milliseconds}"),
        format!("--election-timeout={election_milliseconds}"),
    ]
}

fn put_back(member: &mut Member, name: &str) {
    lose_disk(member);
    std::fs::rename(member.folder().join(name), data(member)).expect("the copy exists");
}

/// Writes through `member`, and waits until that member has synced its log, which it confirms to the leader.
async fn write(member: &Member, key: &str) {
    let syncs = || http::metric(member.url(), "etcd_disk_wal_fsync_duration_seconds_count").expect("a metric");
    // The first sync may be one for earlier entries.
    for _ in 0..3 {
        let before = syncs();
        until("a write succeeds", async || member.client().try_put(put(key, "written")).await).await;
        until_value("the log is synced", syncs, |count| *count > before).await;
    }
}

/// One member of Kvorum with `--auto-repair`, and two of etcd, of which the first leads. Elections are rare, because a
/// new leader of etcd does not know how far the others had stored the log.
async fn cluster_with_etcd() -> Option<Cluster> {
    let etcd = Program::new("etcd", &tools::or_skip(tools::etcd())?);
    let mut cluster = Cluster::bootstrap(&[&Program::under_test(), &etcd, &etcd], &[SLOW_ELECTIONS]).await;
    cluster.members[0].set_flags(vec![SLOW_ELECTIONS.to_owned(), REPAIR.to_owned()]);
    cluster.move_leader(1).await;
    Some(cluster)
}

#[test]
fn an_older_copy_among_members_of_etcd_is_repaired_and_ends_none_of_them() {
    run(async {
        let Some(mut cluster) = cluster_with_etcd().await else { return };
        let victim = &mut cluster.members[0];
        copy_disk(victim, "first");
        copy_disk(victim, "second");
        write(victim, "later").await;

        // The second copy is from before the first repair, so the member starts under an id that was removed.
        for (repairs, copy) in [(1, "first"), (2, "second")] {
            put_back(victim, copy);
            victim.launch().expect("it starts");
            until_value("it is repaired", || victim.log().matches("it votes again").count(), |n| *n == repairs).await;
        }
        for member in &cluster.members {
            assert_eq!(read(member, "later").await.1.as_deref(), Some("written"));
        }
    });
}

#[test]
fn the_newest_copy_is_kept_when_the_member_that_reported_its_loss_goes_back_too() {
    run(async {
        let Some(mut cluster) = cluster_with_etcd().await else { return };
        cluster.members[1..].iter_mut().for_each(|member| copy_disk(member, "copy"));
        write(&cluster.members[0], "only in the newest copy").await;
        cluster.move_leader(1).await;
        let [newest, leader, third] = &mut cluster.members[..] else { unreachable!() };
        copy_disk(newest, "copy");
        write(newest, "lost").await;

        // Without the flag, the member notices its loss and exits.
        newest.set_flags(vec![SLOW_ELECTIONS.to_owned()]);
        put_back(newest, "copy");
        newest.launch().expect("it starts");
        newest.until_logged("repair itself, run").await;
        newest.kill();

        put_back(leader, "copy");
        put_back(third, "copy");
        newest.set_flags(vec![REPAIR.to_owned()]);
        cluster.members.iter_mut().for_each(|member| member.launch().expect("it starts"));
        read(&cluster.members[1], "any").await;
        cluster.members[0].until_logged("nothing shows that they have this member's data").await;
        assert!(kept_folders(&cluster.members[0]).is_empty());
    });
}

/// The member that has forgotten the write and the member that has missed it are a majority.
#[test]
fn a_write_that_one_disk_has_forgotten_survives_at_a_running_member() {
    run(async {
        let mut cluster = Cluster::bootstrap(&[&Program::under_test(); 3], &[QUICK_ELECTIONS]).await;
        cluster.move_leader(1).await;
        let [holder, forgetful, absent] = &mut cluster.members[..] else { panic!("three members") };
        absent.kill();
        forgetful.signal(Signal::STOP);
        copy_files(forgetful, "before");
        forgetful.signal(Signal::CONT);

        // The leader is gone before a heartbeat tells the holder how far the leader had stored the log.
        forgetful.client().put("acknowledged", "").await;
        put_back(forgetful, "before");

        // The member without the write campaigns first.
        holder.signal(Signal::STOP);
        absent.set_flags(timers(10, 100));
        absent.launch().expect("it starts");
        launch_again(forgetful).await;
        tokio::time::sleep(Duration::from_millis(500)).await;
        holder.signal(Signal::CONT);

        assert!(read(absent, "acknowledged").await.1.is_some());
        assert!(holder.is_running());
    });
}

/// The member founds its cluster again, because it does not wait for the others, and etcd does not tell it of its loss.
#[test]
fn an_emptied_founder_lets_the_member_of_etcd_with_the_newest_log_win() {
    run(async {
        let Some(mut cluster) = cluster_with_etcd().await else { return };
        let [emptied, holder, absent] = &mut cluster.members[..] else { panic!("three members") };
        absent.kill();
        holder.client().put("acknowledged", "").await;
        holder.kill();
        lose_disk(emptied);

        emptied.set_flags([timers(100, 3_000), vec!["--wait-for-founders=false".to_owned()]].concat());
        launch_again(emptied).await;

        // The member without the write campaigns first.
        absent.set_flags(timers(10, 100));
        absent.launch().expect("it starts");
        tokio::time::sleep(Duration::from_secs(1)).await;
        holder.set_flags(timers(100, 1_000));
        holder.launch().expect("it starts");
        assert!(read(absent, "acknowledged").await.1.is_some());
    });
}

/// The new voter may have run before, and stored writes together with the absent member.
#[test]
fn a_new_voter_waits_for_an_absent_member_of_etcd() {
    run(async {
        let Some(etcd) = tools::or_skip(tools::etcd()) else { return };
        let mut cluster = Cluster::bootstrap(&[&Program::new("etcd", &etcd); 2], &[QUICK_ELECTIONS]).await;
        let mut joiner = cluster.prepare(&Program::under_test());
        let request = pb::MemberAddRequest { peer_urls: vec![joiner.peer_url().to_owned()], is_learner: false };
        let [holder, absent] = &mut cluster.members[..] else { panic!("two members") };
        let added = until("it is added", async || absent.client().cluster().member_add(request.clone()).await).await;
        prepare_to_join(&mut joiner, &added.into_inner().members);
        write(holder, "acknowledged").await;
        absent.stop();

        joiner.launch().expect("it starts");
        joiner.until_logged(&format!("it waits for {} (", absent.name)).await;
        absent.launch().expect("it starts");
        assert!(read(&joiner, "acknowledged").await.1.is_some());
    });
}

#[test]
fn a_repair_changes_nothing_until_the_others_have_a_quorum() {
    run(async {
        let mut cluster = cluster_with(&[REPAIR]).await;
        cluster.members[1].kill();
        flip_bit(&cluster.members[2]);

        // The damaged member keeps running, because the cluster needs its vote.
        cluster.members[2].until_logged("the quorum needs 2 healthy voters besides this member, and has 1").await;
        until("a write succeeds", async || cluster.client(0).try_put(put("during", "")).await).await;

        cluster.members[2].kill();
        cluster.members[2].launch().expect("it starts");
        cluster.members[2].until_logged("no other member answers that has a working quorum").await;
        assert!(kept_folders(&cluster.members[2]).is_empty() && !data(&cluster.members[2]).join("repair").exists());

        cluster.members[1].launch().expect("it starts");
        assert_replaced(&mut cluster.members[2]).await;
    });
}

#[test]
fn a_repair_continues_after_a_crash_at_any_stage() {
    run(async {
        let mut cluster = cluster_with(&[REPAIR]).await;
        let victim = &mut cluster.members[2];
        victim.stop();
        flip_bit(victim);
        for stage in ["Removing", "Joining", "null"] {
            victim.launch().expect("it starts");
            // A later stage will do, if this one has passed between two looks.
            let note = || std::fs::read_to_string(data(victim).join("repair")).unwrap_or_default();
            let is_reached = |note: &String| note.contains(stage) || note.contains("null");
            until_value("the stage is reached", note, is_reached).await;
            victim.kill();
        }

        victim.launch().expect("it starts");
        let (id, value) = read(victim, "account").await;
        assert!(id != victim.id && value.as_deref() == Some(VALUE));
        assert_eq!((ids(victim).await.len(), kept_folders(victim).len()), (3, 1));
    });
}

#[test]
fn the_damaged_files_of_another_member_are_left_alone() {
    run(async {
        let mut cluster = cluster_with(&[REPAIR]).await;
        cluster.members[2].stop();
        let mut foreign = cluster_with(&[]).await;
        foreign.members[0].stop();
        flip_bit(&foreign.members[0]);

        let victim = &mut cluster.members[2];
        std::fs::remove_dir_all(data(victim)).expect("it exists");
        std::fs::rename(data(&foreign.members[0]), data(victim)).expect("it is moved");
        victim.restart().expect_err("the files are another member's");
        assert!(victim.log().contains("the files are not those of") && kept_folders(victim).is_empty());
        assert!(ids(&cluster.members[0]).await.contains(&cluster.members[2].id));
    });
}

#[test]
fn a_restored_database_without_its_log_is_not_replaced_by_the_old_data() {
    run(async {
        let mut cluster = cluster_with(&[REPAIR]).await;
        let founders = initial_cluster(&cluster.members);
        let victim = &mut cluster.members[2];
        let backup = victim.folder().file("backup.db");
        let save = ["--endpoints", victim.url(), "snapshot", "save", &backup];
        tools::run(command::kvorumctl().args(save)).expect("a backup");
        lose_disk(victim);

        // The restore gets a `--wal-dir` that the member does not have.
        let mut restore = command::kvorumutl();
        restore.args(["snapshot", "restore", &backup, "--name", &victim.name, "--initial-cluster", &founders]);
        restore.args(["--initial-advertise-peer-urls", victim.peer_url(), "--wal-dir", &victim.folder().file("wal")]);
        tools::run(restore.arg("--data-dir").arg(data(victim))).expect("a restore");
        victim.restart().expect_err("the log is missing");
        assert!(victim.log().contains("Wrong --wal-dir?") && kept_folders(victim).is_empty());
    });
}

#[test]
fn a_copy_from_before_a_repair_is_repaired_too() {
    run(async {
        let mut cluster = cluster_with(&[REPAIR]).await;
        let victim = &mut cluster.members[2];
        victim.stop();
        std::fs::rename(data(victim), victim.folder().join("copy")).expect("it is moved");
        victim.launch().expect("it starts");
        assert_replaced(victim).await;

        lose_disk(victim);
        std::fs::rename(victim.folder().join("copy"), data(victim)).expect("it is moved");
        victim.launch().expect("it starts");
        until_value("it is repaired again", || victim.log().matches("it votes again").count(), |n| *n == 2).await;
        assert_replaced(victim).await;
    });
}

#[test]
fn a_fault_of_either_disk_is_repaired_with_a_separate_log() {
    run(async {
        let mut cluster = cluster_with(&[REPAIR]).await;
        let victim = &mut cluster.members[2];
        let root = victim.folder().join("");
        let copy = |from: &str, to: &str| {
            std::fs::remove_dir_all(root.join(to)).ok();
            tools::run(Command::new("cp").current_dir(&root).args(["-R", from, to])).expect("it is copied");
        };
        let edit = |file: &str, change: fn(&mut [u8])| {
            let mut bytes = std::fs::read(root.join(file)).expect("it exists");
            change(&mut bytes);
            std::fs::write(root.join(file), bytes).expect("it is writable");
        };

        victim.stop();
        std::fs::rename(root.join("data/member/wal"), root.join("wal")).expect("it is moved");
        let wal_dir = format!("--wal-dir={}", victim.folder().file("wal"));
        victim.set_flags(QUICK.iter().chain(&[REPAIR, &wal_dir]).map(ToString::to_string).collect());
        copy("data", "first-data");
        copy("wal", "first-wal");
        victim.restart().expect("it starts");

        let faults: [&dyn Fn(); 6] = [
            &|| copy("first-wal", "wal"),
            &|| copy("first-wal", "wal"),
            &|| edit("wal/log-id", |mark| mark.fill(0)),
            &|| edit("data/member/log-id", |mark| mark[30] ^= 1),
            &|| std::fs::remove_file(root.join("data/member/log-id")).expect("it exists"),
            &|| copy("first-data", "data"),
        ];
        for (earlier, fault) in faults.iter().enumerate() {
            victim.stop();
            fault();
            std::fs::remove_file(root.join("data/repair")).ok();
            // The folders of two repairs in one second would have the same name.
            tokio::time::sleep(Duration::from_secs(1)).await;
            victim.launch().expect("it starts");
            until_value("it is repaired", || victim.log().matches("it votes again").count(), |n| *n > earlier).await;
            assert_replaced(victim).await;
        }
    });
}

#[test]
fn without_the_flag_the_member_prints_the_command_that_repairs_it() {
    run(async {
        let folder = kvorum_testkit::Folder::new();
        let archive = format!("--archive={}", folder.file("archive"));
        let mut cluster = cluster_with(&[&archive]).await;
        let victim = &mut cluster.members[2];
        victim.stop();
        flip_bit(victim);
        victim.restart().expect_err("the database is damaged");
        assert!(kept_folders(victim).is_empty());

        let log = victim.log();
        let printed = log.split_once("repair itself, run `").and_then(|(_, rest)| rest.split_once('`'));
        let command = format!("exec {}", printed.expect("a command").0);
        assert!(command.contains(&archive), "{command}");
        victim.set_program("sh".as_ref(), &["-c", &command]);
        victim.launch().expect("it starts");
        assert_replaced(victim).await;
    });
}

/// With the first election timeout a lease of 1 s gets 8 s, and with the second it would get 1 s in a replay.
#[test]
fn a_log_that_was_applied_with_other_flags_rebuilds_no_database() {
    run(async {
        let flags = [REPAIR, QUICK[1], SLOW_ELECTIONS];
        let mut cluster = Cluster::bootstrap(&[&Program::under_test(); 3], &flags).await;
        let grant = pb::LeaseGrantRequest { id: 7, ttl: 1 };
        let granted = cluster.members[0].client().lease().lease_grant(grant).await.expect("a lease").into_inner().ttl;
        for member in &cluster.members {
            put_account(member).await;
        }
        for member in &mut cluster.members {
            member.stop();
        }
        flip_bit(&cluster.members[2]);

        for member in &mut cluster.members {
            member.set_flags(vec![REPAIR.to_owned(), QUICK_ELECTIONS.to_owned()]);
            member.launch().expect("it starts");
        }
        let victim = &mut cluster.members[2];
        assert_replaced(victim).await;
        assert!(victim.log().contains("applied snapshot"), "the leader has sent its log instead of its database");
        assert_eq!(granted, 8);
    });
}

#[test]
fn a_missing_database_is_rebuilt_only_with_the_flags_that_applied_the_log() {
    run(async {
        let mut member = Member::start(&tools::server_under_test(), &[QUICK_ELECTIONS, QUICK[1]]).expect("it starts");
        put_account(&member).await;
        member.stop();
        std::fs::remove_dir_all(data(&member).join("member/backend")).expect("it exists");

        member.set_flags(vec![SLOW_ELECTIONS.to_owned()]);
        member.restart().expect_err("a replay could give other data");
        assert!(member.log().contains("the log cannot rebuild it"), "{}", member.log());

        member.set_flags(vec![QUICK_ELECTIONS.to_owned()]);
        member.launch().expect("it starts");
        assert_eq!(read(&member, "account").await.1.as_deref(), Some(VALUE));
    });
}

/// Makes the database differ from what its log gives in a replay.
fn stop_and_edit_etcds_database(member: &mut Member) {
    member.stop();
    let path = data(member).join("member/snap/db");
    let mut bytes = std::fs::read(&path).expect("it exists");
    while let Some(at) = bytes.windows(VALUE.len()).position(|window| window == VALUE.as_bytes()) {
        bytes[at] ^= 1;
    }
    std::fs::write(path, bytes).expect("it is writable");
}

/// Adds a member to a cluster of one etcd whose database differs from its log, and waits until the new member has found
/// the difference. Returns the cluster, the new member and its id.
async fn join_with_other_data(is_learner: bool) -> Option<(Cluster, Member, u64)> {
    let etcd = tools::or_skip(tools::etcd())?;
    let mut cluster = Cluster::bootstrap(&[&Program::new("etcd", &etcd)], &[QUICK_ELECTIONS]).await;
    let mut joiner = cluster.prepare(&Program::under_test());
    let founder = &mut cluster.members[0];
    founder.client().put("account", VALUE).await;
    stop_and_edit_etcds_database(founder);
    founder.restart().expect("it starts");
    read(founder, "account").await;

    // After a compaction at revision 0, all members return the same hash for "the current revision".
    let client = Client::new(founder.url());
    client.compact(0, true).await.expect("a compaction");

    let request = pb::MemberAddRequest { peer_urls: vec![joiner.peer_url().to_owned()], is_learner };
    let added = until("it is added", async || client.cluster().member_add(request.clone()).await).await.into_inner();
    prepare_to_join(&mut joiner, &added.members);
    joiner.launch().expect("it starts");
    joiner.until_logged("got other data from the leader's log").await;
    Some((cluster, joiner, added.member.expect("the new member").id))
}

#[test]
fn a_new_learner_with_other_data_keeps_the_quorum_once_it_is_promoted() {
    run(async {
        let Some((cluster, mut joiner, id)) = join_with_other_data(true).await else { return };
        let client = Client::new(cluster.members[0].url());
        until("it is promoted", async || client.cluster().member_promote(pb::MemberPromoteRequest { id }).await).await;
        until("the cluster takes writes", async || client.try_put(put("later", "")).await).await;

        // Neither the comparison at a start nor the quota is a reason to stop the cluster.
        joiner.kill();
        let flags = [QUICK_ELECTIONS, "--feature-gates=InitialCorruptCheck=true", "--quota-backend-bytes=200000"];
        joiner.set_flags(flags.map(str::to_owned).into());
        joiner.launch().expect("it starts");
        until("the cluster takes writes again", async || client.try_put(put("later", "")).await).await;
        for _ in 0..50 {
            until("there is no alarm", async || client.try_put(put("large", vec![0; 100_000])).await).await;
        }
        assert!(joiner.is_running() && !joiner.log().contains("ready to serve client requests"));

        // The member has acknowledged writes, so it must not come back under its id without them.
        lose_disk(&mut joiner);
        joiner.launch().expect("it starts");
        joiner.until_logged("has run in this cluster before").await;
    });
}

#[test]
fn a_new_voter_with_other_data_keeps_the_quorum_and_serves_nothing() {
    run(async {
        let Some((mut cluster, mut joiner, _)) = join_with_other_data(false).await else { return };
        let founder = &mut cluster.members[0];
        let client = Client::new(founder.url());
        until("the cluster takes writes", async || client.try_put(put("later", "")).await).await;

        // etcd would not start if the joiner gave it another hash.
        founder.stop();
        founder.set_flags(vec![QUICK_ELECTIONS.to_owned(), "--feature-gates=InitialCorruptCheck=true".to_owned()]);
        founder.restart().expect("it starts");
        assert!(joiner.is_running() && !joiner.log().contains("ready to serve client requests"));

        // Neither a probe nor a client waits for it for ever.
        let (code, page) = http::get(joiner.url(), "/readyz");
        assert!(code == 503 && page.contains("serves no clients yet"), "{page}");
        Client::new(joiner.url()).try_status().await.expect_err("the connection is closed");
    });
}

#[test]
fn a_member_whose_replay_of_etcds_log_gives_other_data_never_serves() {
    run(async {
        let Some(mut cluster) = cluster_with_etcd().await else { return };
        cluster.members[1].client().put("account", VALUE).await;
        lose_disk(&mut cluster.members[0]);
        for member in &cluster.members[1..] {
            read(member, "account").await;
        }
        cluster.members[1..].iter_mut().for_each(stop_and_edit_etcds_database);

        for member in &mut cluster.members {
            member.launch().expect("it starts");
        }
        cluster.members[0].until_logged("got other data from the leader's log").await;
        let request = pb::MemberListRequest { linearizable: false };
        let list = Client::new(cluster.members[1].url()).cluster().member_list(request).await.expect("a member list");
        let members = list.into_inner().members;
        assert_eq!(members.iter().filter(|member| member.is_learner && member.name.is_empty()).count(), 1);
    });
}

#[test]
fn a_lone_member_rebuilds_its_database_from_its_log() {
    run(async {
        let member = Member::start(&tools::server_under_test(), &[&QUICK[..], &[REPAIR]].concat()).expect("it starts");
        put_account(&member).await;
        let before = read(&member, "account").await;
        flip_bit(&member);
        member.until_logged("rebuilding it from the log").await;
        assert_eq!((read(&member, "account").await, kept_folders(&member).len()), (before, 1));
        assert_why_reports_repair(&member).await;
    });
}

/// Copies the members' disks one after the other, with a write before each copy, and puts all copies back.
async fn roll_back_all(size: usize) -> Cluster {
    let mut cluster = Cluster::bootstrap(&vec![&Program::under_test(); size], &[QUICK_ELECTIONS]).await;
    for (index, member) in cluster.members.iter_mut().enumerate() {
        until("a write succeeds", async || member.client().try_put(put("counter", index.to_string())).await).await;
        // Members hear with the leader's next ticks how far the others have stored the log.
        let lease = member.client().grant(1).await;
        until("the lease expires", async || match member.client().time_to_live(lease).await.ttl {
            ..0 => Ok(()),
            ttl => Err(ttl),
        })
        .await;

        copy_disk(member, "copy");
    }

    until("a write succeeds", async || cluster.client(0).try_put(put("counter", "lost")).await).await;
    cluster.members.iter_mut().for_each(|member| put_back(member, "copy"));
    cluster
}

async fn assert_newest_copy_is_served(cluster: &Cluster) {
    let newest = (cluster.members.len() - 1).to_string();
    for member in &cluster.members {
        assert_eq!(read(member, "counter").await, (member.id, Some(newest.clone())));
    }
    assert!(cluster.members[0].log().contains("Acknowledged writes may be lost"));
}

#[test]
fn older_copies_of_all_disks_continue_with_the_newest() {
    run(async {
        let mut cluster = roll_back_all(5).await;
        cluster.members.iter_mut().for_each(|member| member.launch().expect("it starts"));
        assert_newest_copy_is_served(&cluster).await;

        // What the members remember from before the copies must not stop them later.
        cluster.members.iter_mut().for_each(Member::kill);
        cluster.members.iter_mut().for_each(|member| member.launch().expect("it starts"));
        assert_newest_copy_is_served(&cluster).await;
    });
}

#[test]
fn older_copies_wait_for_a_silent_voter() {
    run(async {
        let mut cluster = roll_back_all(3).await;
        cluster.members[..2].iter_mut().for_each(|member| member.launch().expect("it starts"));
        cluster.members[0].until_logged("does not answer, and may have the newest data").await;
        let early = tokio::time::timeout(Duration::from_secs(3), read(&cluster.members[1], "counter")).await;
        assert!(early.is_err(), "two older copies serve {early:?}");

        cluster.members[2].launch().expect("it starts");
        assert_newest_copy_is_served(&cluster).await;
    });
}

/// `cargo xtask faults --damages N` runs more of these.
#[test]
fn no_random_damage_reaches_a_client() {
    for (seed, size) in (1..=12).zip([1, 3].into_iter().cycle()) {
        run(async {
            let outcome = damage_trial::run(&tools::server_under_test(), seed, size).await;
            println!("seed {seed}: {:?}", outcome.unwrap_or_else(|failure| panic!("{failure}")));
        });
    }
}
