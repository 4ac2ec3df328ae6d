//! A member compares its keys with the others' after a migration, and at intervals. The data directories of etcd are
//! made by `kvorumutl export`, so most of these tests need no etcd.

use std::path::PathBuf;

use kvorum_api::etcdserverpb as pb;
use kvorum_interop::load;
use kvorum_interop::releases::Release;
use kvorum_testkit::client::key_range;
use kvorum_testkit::process::{Cluster, Member, Program, QUICK_ELECTIONS};
use kvorum_testkit::wait::{until, until_value};
use kvorum_testkit::{command, damage, http, tools};

const VALUE: &str = "balance=1000";

const TIE: &str = "no third member decides";
const OUTVOTED: &str = "its keys differ from those on which other members agree";
const CONFIRMED: &str = "no other member contradicts them";

fn data_dir(member: &Member) -> PathBuf {
    member.folder().join("data")
}

fn utility(member: &Member, line: &str) {
    let mut command = command::kvorumutl();
    command.current_dir(member.folder()).args(line.split(' '));
    command::finish(command, "").check(0, &[]);
}

async fn cluster_with_value(size: usize, flags: &[&str]) -> Cluster {
    let cluster = Cluster::bootstrap(&vec![&Program::under_test(); size], &[flags, &[QUICK_ELECTIONS]].concat()).await;
    cluster.client(0).put("account", VALUE).await;
    cluster.agree().await;
    cluster
}

/// Stops the member, and leaves its data as etcd would have written them.
fn give_to_etcd(member: &mut Member) {
    member.stop();
    utility(member, "export --data-dir data --to exported");
    std::fs::remove_dir_all(data_dir(member)).expect("the directory is removed");
    std::fs::rename(member.folder().join("exported"), data_dir(member)).expect("the export is moved");
}

fn give_to_etcd_with_damage(member: &mut Member) {
    give_to_etcd(member);
    damage::flip_bit(&data_dir(member), VALUE.as_bytes());
}

/// The value that the member serves at this moment.
async fn served(member: &Member) -> Result<String, String> {
    let read = pb::RangeRequest { serializable: true, ..key_range("account") };
    let mut keys = member.client().kv();
    let reply = tokio::time::timeout(std::time::Duration::from_secs(1), keys.range(read)).await;
    let reply = reply.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
    Ok(String::from_utf8_lossy(&reply.into_inner().kvs[0].value).into_owned())
}

/// Reads at the member until its log has this text. It must serve nothing meanwhile.
async fn assert_serves_nothing_until_logged(member: &Member, text: &str) {
    until(text, async || {
        let is_logged = member.log().contains(text);
        assert_eq!(served(member).await.ok(), None);
        if is_logged { Ok(()) } else { Err("it is not logged yet") }
    })
    .await;
}

async fn assert_serves_sound_value(member: &Member) {
    assert_eq!(until("the member serves", async || served(member).await).await, VALUE);
}

#[tokio::test]
async fn a_damaged_value_of_etcd_is_never_served_and_stops_no_other_member() {
    let mut cluster = cluster_with_value(3, &[]).await;
    give_to_etcd_with_damage(&mut cluster.members[2]);
    cluster.members[2].launch().expect("it starts");
    assert_serves_nothing_until_logged(&cluster.members[2], OUTVOTED).await;
    cluster.members[0].put_eventually("after").await;

    // One member alone cannot outvote it again, but it remembers. It still votes.
    cluster.members[1].stop();
    cluster.members[2].kill();
    cluster.members[2].launch().expect("it starts");
    assert_serves_nothing_until_logged(&cluster.members[2], TIE).await;
    cluster.members[0].put_eventually("with its vote").await;
}

#[tokio::test]
async fn members_that_migrate_at_once_find_the_damaged_one_which_repairs_itself() {
    let mut cluster = cluster_with_value(3, &["--auto-repair"]).await;
    give_to_etcd_with_damage(&mut cluster.members[0]);
    cluster.members[1..].iter_mut().for_each(give_to_etcd);
    cluster.members.iter_mut().for_each(|member| member.launch().expect("it starts"));

    for member in &cluster.members {
        assert_serves_sound_value(member).await;
    }
    assert!(cluster.members[0].log().contains(OUTVOTED));
}

#[tokio::test]
async fn in_a_tie_a_migrated_member_waits_for_the_third() {
    let mut cluster = cluster_with_value(3, &[]).await;
    give_to_etcd_with_damage(&mut cluster.members[0]);
    cluster.members[1..].iter_mut().for_each(give_to_etcd);
    cluster.members[..2].iter_mut().for_each(|member| member.launch().expect("it starts"));
    for member in &cluster.members[..2] {
        assert_serves_nothing_until_logged(member, TIE).await;
    }

    cluster.members[2].launch().expect("it starts");
    assert_serves_nothing_until_logged(&cluster.members[0], OUTVOTED).await;
    assert_serves_sound_value(&cluster.members[1]).await;
}

#[tokio::test]
async fn an_operator_decides_a_tie_of_two_members() {
    let mut cluster = cluster_with_value(2, &[]).await;
    give_to_etcd_with_damage(&mut cluster.members[0]);
    give_to_etcd(&mut cluster.members[1]);
    cluster.members.iter_mut().for_each(|member| member.launch().expect("it starts"));
    assert_serves_nothing_until_logged(&cluster.members[1], TIE).await;

    utility(&cluster.members[1], "discard unconfirmed --data-dir data");
    assert_serves_sound_value(&cluster.members[1]).await;
    assert_serves_nothing_until_logged(&cluster.members[0], TIE).await;
}

#[tokio::test]
async fn a_damaged_value_that_a_leader_of_etcd_sends_is_never_served() {
    let Some(etcd) = tools::or_skip(tools::etcd()) else { return };
    let flags = [QUICK_ELECTIONS, "--snapshot-count=5", "--snapshot-catchup-entries=1"];
    let mut cluster = Cluster::bootstrap(&[&Program::new("etcd", &etcd); 3], &flags).await;
    cluster.client(0).put("account", VALUE).await;
    for _ in 0..200 {
        cluster.client(0).put("other", "").await;
    }
    cluster.agree().await;

    let damaged = &mut cluster.members[0];
    damaged.stop();
    damage::flip_bit(&data_dir(damaged), VALUE.as_bytes());
    damaged.restart().expect("it starts");
    let leader = cluster.leader().await;
    let transfer = pb::MoveLeaderRequest { target_id: cluster.members[0].id };
    cluster.client(leader).maintenance().move_leader(transfer).await.expect("the damaged member leads");

    let learner = cluster.add_member(&Program::under_test(), true, 0).await;
    cluster.members[learner].launch().expect("it starts");
    assert_serves_nothing_until_logged(&cluster.members[learner], OUTVOTED).await;
}

#[tokio::test]
async fn the_only_member_needs_no_confirmation() {
    let mut cluster = cluster_with_value(1, &[]).await;
    let member = &mut cluster.members[0];
    give_to_etcd(member);
    member.restart().expect("it starts");
    assert_serves_sound_value(member).await;

    let mark = data_dir(member).join("member/backend/unconfirmed");
    until_value("the doubt ends", || mark.exists(), |exists| !exists).await;
}

#[tokio::test]
async fn a_database_of_format_1_gets_checksums_without_an_operator() {
    let stored = Release::last_without_checksums().folder();
    let mut member = kvorum_interop::releases::check::member_on_directory(&stored, &tools::server_under_test());
    member.restart().expect("it starts");

    let format = || std::fs::read_to_string(data_dir(&member).join("member/data-format")).expect("a file");
    until_value("the database is converted", format, |format| format == "2\n\n").await;
}

#[tokio::test]
async fn sound_members_under_load_are_confirmed_beside_etcd() {
    let Some(etcd) = tools::or_skip(tools::etcd()) else { return };
    let (kvorum, etcd) = (Program::under_test(), Program::new("etcd", &etcd));
    let mut cluster = Cluster::bootstrap(&[&kvorum, &etcd, &etcd], &[QUICK_ELECTIONS]).await;
    cluster.members[0].stop();
    cluster.members[0].set_program(&kvorum.binary, &["--scrub-interval=20ms"]);
    cluster.members[0].restart().expect("it starts");

    // The load includes compactions.
    load::run(&cluster.urls(), 7, 1_200).await;
    let member = &cluster.members[0];
    let before = member.log().matches(CONFIRMED).count();
    until_value("it compares again", || member.log().matches(CONFIRMED).count(), |now| *now > before).await;
    assert!(!member.log().contains(TIE), "{}", member.log());
    assert_eq!(http::metric(member.url(), "kvorum_database_damaged"), Some(0.0));
}
