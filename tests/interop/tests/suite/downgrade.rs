//! The way back without a command: after `downgrade enable`, a member of Kvorum that is stopped leaves its data
//! directory to etcd 3.6, and takes it over again when it is started on it.
//!
//! The clients run on a second thread, because `Member::stop` blocks the test's own. etcd does not finish its shutdown
//! while a connection has sent no byte.
//!
//! `KVORUM_TEST_ETCD` and `KVORUM_TEST_ETCD_36` select the etcd versions.

use std::path::Path;

use kvorum_client::response::AlarmType;
use kvorum_client::{Client, Config};
use kvorum_interop::load;
use kvorum_testkit::ports::free_url;
use kvorum_testkit::process::{Cluster, Member, Program, QUICK_ELECTIONS, cluster_version};
use kvorum_testkit::wait::until;
use kvorum_testkit::{command, tools};

/// The log line after which members can be replaced, the same as etcd's.
const READY: &str = "The server is ready to downgrade";

const ENABLE: i32 = kvorum_api::etcdserverpb::downgrade_request::DowngradeAction::Enable as i32;

/// Kvorum and etcd 3.6.
fn programs() -> Option<[Program; 2]> {
    let kvorum = Program::new("kvorum", &tools::server_under_test());
    Some([kvorum, Program::new("etcd36", &tools::or_skip(tools::previous_etcd())?)])
}

fn has_backend(member: &Member) -> bool {
    let names = std::fs::read_dir(member.folder().join("data/member")).expect("a data directory").flatten();
    names.into_iter().any(|entry| entry.file_name().to_string_lossy().starts_with("backend"))
}

fn has_database(member: &Member) -> bool {
    member.folder().join("data/member/snap/db").exists()
}

fn restart_as(member: &mut Member, program: &Path) {
    member.set_program(program, &[]);
    member.restart().expect("the program starts on the data directory");
}

async fn root(member: &Member) -> Client {
    let config = Config::new([member.url()]).user("root", "secret");
    Client::connect_with(config).await.expect("the member knows the user")
}

/// Writes something of every kind, with authentication enabled.
async fn fill(member: &Member) {
    let client = Client::connect([member.url()]).await.expect("the member serves");
    for number in 0..300 {
        client.put(format!("key/{}", number % 100), vec![b'v'; 1_000]).await.expect("a put");
    }
    client.delete("key/7").await.expect("a delete");
    client.lease().grant(5_000).with_id(42).await.expect("a lease");
    client.put("leased", "1").with_lease(42).await.expect("a put with a lease");
    client.auth().add_user("root", "secret").await.expect("a user");
    client.auth().add_user("other", "secret").await.expect("another user");
    client.auth().add_role("root").await.expect("a role");
    client.auth().grant_role("root", "root").await.expect("the user has the role");
    client.auth().enable().await.expect("authentication is enabled");
}

/// Everything that must survive, as text.
async fn state(client: &Client) -> String {
    let keys = client.get("").prefix().await.expect("all keys");
    let keys: Vec<_> = keys.kvs.iter().map(|kv| (&kv.key, &kv.value, kv.mod_revision, kv.version, kv.lease)).collect();
    let lease = client.lease().time_to_live(42).with_keys().await.expect("the lease");
    let users = client.auth().users().await.expect("the users").users;
    let alarms = client.maintenance().alarms().await.expect("the alarms").alarms;
    format!("{keys:?} {} {:?} {users:?} {alarms:?}", lease.granted_ttl, lease.keys)
}

async fn wait_for_version(member: &Member, version: &str) {
    until(&format!("the cluster version is {version}"), async || match cluster_version(member).await {
        found if found == version => Ok(()),
        found => Err(tonic::Status::unavailable(found)),
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn one_directory_there_and_back() {
    let Some([kvorum, etcd_36]) = programs() else { return };
    let Some(etcd) = tools::or_skip(tools::etcd()) else { return };
    let mut member = Member::start(&etcd, &["--bcrypt-cost=4"]).expect("etcd starts");
    fill(&member).await;
    let client = root(&member).await;
    let id = client.maintenance().status().await.expect("a status").header.expect("a header").member_id;
    client.maintenance().raise_alarm(id, AlarmType::Corrupt).await.expect("an alarm");
    let expected = state(&client).await;
    member.stop();

    restart_as(&mut member, &kvorum.binary);
    let client = root(&member).await;
    assert_eq!(state(&client).await, expected, "taken over");
    // The cluster version is not lowered while the version of a member is unknown.
    let absent = client.cluster().add_learner([free_url()]).await.expect("a learner").member.expect("its id").id;
    client.maintenance().enable_downgrade("3.6").await.expect("a downgrade begins");
    assert_eq!(member.stop(), None);
    // Etcd 3.6 would refuse data of the old cluster version.
    assert!(has_backend(&member) && !has_database(&member), "stopped too early");
    assert!(member.log().contains("the data directory is not converted for etcd"));

    restart_as(&mut member, &kvorum.binary);
    root(&member).await.cluster().remove(absent).await.expect("the learner is removed");
    wait_for_version(&member, "3.6.0").await;
    member.kill();
    assert!(has_backend(&member) && !has_database(&member), "a crash converts nothing");

    restart_as(&mut member, &kvorum.binary);
    assert_eq!(state(&root(&member).await).await, expected);
    assert_eq!(member.stop(), None);
    assert!(!has_backend(&member) && has_database(&member), "the directory is etcd's");

    restart_as(&mut member, &etcd_36.binary);
    let client = root(&member).await;
    assert_eq!(state(&client).await, expected, "etcd 3.6 has everything");
    let alarm = client.maintenance().alarms().await.expect("the alarms").alarms[0];
    client.maintenance().disarm(alarm).await.expect("the alarm is lifted");
    client.put("written by", "etcd 3.6").await.expect("etcd 3.6 writes");
    let expected = state(&client).await;
    member.stop();

    restart_as(&mut member, &kvorum.binary);
    let client = root(&member).await;
    assert_eq!(state(&client).await, expected, "taken over again");
    // etcd has ended the downgrade itself if it ran for long enough; then this has no effect.
    client.maintenance().cancel_downgrade().await.expect("the downgrade is cancelled");
    wait_for_version(&member, "3.7.0").await;
    assert_eq!(member.stop(), None);
    assert!(has_backend(&member) && !has_database(&member), "without a downgrade the directory stays Kvorum's");
}

/// Members of a cluster, one of them a learner, are replaced one after another while the others serve.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_cluster_goes_back_member_by_member() {
    let Some([kvorum, etcd_36]) = programs() else { return };
    let mut cluster = Cluster::bootstrap(&[&kvorum; 3], &["--strict-reconfig-check=false", QUICK_ELECTIONS]).await;
    let learner = cluster.join(&kvorum, true, 0).await;
    let load = async |cluster: &Cluster, seed: u64| {
        let urls: Vec<String> = cluster.voters().await.iter().map(|member| member.url().to_owned()).collect();
        load::run(&urls, seed, 200).await;
        cluster.agree().await;
    };
    load(&cluster, 1).await;
    let request = kvorum_api::etcdserverpb::DowngradeRequest { action: ENABLE, version: "3.6".to_owned() };
    cluster.client(1).maintenance().downgrade(request).await.expect("a downgrade begins");
    for member in &cluster.members {
        until(&format!("{} is ready to downgrade", member.name), async || match member.log().contains(READY) {
            true => Ok(()),
            false => Err(tonic::Status::unavailable("not ready")),
        })
        .await;
    }
    for index in [learner, 2, 0, 1] {
        assert_eq!(cluster.members[index].stop(), None);
        assert!(!has_backend(&cluster.members[index]) && has_database(&cluster.members[index]));
        restart_as(&mut cluster.members[index], &etcd_36.binary);
        load(&cluster, 2 + index as u64).await;
    }
    // The leader ends the downgrade once no member is left to replace.
    until("the downgrade ends", async || {
        match cluster.client(0).try_status().await?.downgrade_info.unwrap_or_default().enabled {
            true => Err(tonic::Status::unavailable("still enabled")),
            false => Ok(()),
        }
    })
    .await;
}

/// Halfway through a migration from etcd 3.6, the cluster version is still 3.6, so there is nothing to downgrade.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_migration_from_etcd_36_is_abandoned_by_an_export() {
    let Some([kvorum, etcd_36]) = programs() else { return };
    let flags = ["--snapshot-count=50", "--snapshot-catchup-entries=10", QUICK_ELECTIONS];
    let mut cluster = Cluster::bootstrap(&[&etcd_36; 3], &flags).await;
    wait_for_version(&cluster.members[0], "3.6.0").await;
    for index in [0, 1] {
        cluster.members[index].stop();
        restart_as(&mut cluster.members[index], &kvorum.binary);
    }
    // The first member leads, and the second catches up after a stop.
    cluster.move_leader(0).await;
    cluster.members[1].stop();
    load::run(&[cluster.members[0].url().to_owned()], 1, 200).await;
    restart_as(&mut cluster.members[1], &kvorum.binary);
    cluster.agree().await;

    for member in &cluster.members {
        let mut enable = command::kvorumctl();
        enable.args(["--endpoints", member.url(), "downgrade", "enable", "3.6"]);
        command::finish_in_background(enable).await.check(1, &["`kvorumutl export`"]);
    }
    cluster.members[1].stop();
    assert!(cluster.members[1].log().contains("run `kvorumutl export`"));
    go_back_by_export(&mut cluster.members[1], &etcd_36.binary);
    cluster.agree().await;

    // Neither a crash nor a mistaken start of etcd on Kvorum's directory blocks the way back.
    cluster.members[0].kill();
    cluster.members[0].set_program(&etcd_36.binary, &[]);
    cluster.members[0].restart().expect_err("the directory is Kvorum's");
    go_back_by_export(&mut cluster.members[0], &etcd_36.binary);
    cluster.leader().await;
    load::run(&cluster.urls(), 2, 200).await;
    cluster.agree().await;
}

fn go_back_by_export(member: &mut Member, etcd: &Path) {
    let [data, exported, old] = ["data", "exported", "old"].map(|name| member.folder().file(name));
    tools::run(command::kvorumutl().args(["export", "--data-dir", &data, "--to", &exported])).expect("an export");
    std::fs::rename(&data, old).and_then(|()| std::fs::rename(exported, &data)).expect("the folders are renamed");
    restart_as(member, etcd);
}

/// A member that survived alone founds a new cluster from its data, and goes back to etcd with the same flags.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_forced_new_cluster_goes_back() {
    let Some([kvorum, etcd_36]) = programs() else { return };
    let mut cluster = Cluster::bootstrap(&[&kvorum; 3], &["--strict-reconfig-check=false"]).await;
    cluster.client(0).put("a", b"1").await;
    cluster.agree().await;
    let mut survivor = cluster.members.remove(0);
    cluster.members.iter_mut().for_each(Member::kill);
    survivor.kill();
    survivor.set_flags(vec!["--force-new-cluster".to_owned()]);
    survivor.restart().expect("the member continues alone");
    let request = kvorum_api::etcdserverpb::DowngradeRequest { action: ENABLE, version: "3.6".to_owned() };
    survivor.client().maintenance().downgrade(request).await.expect("a downgrade begins");
    wait_for_version(&survivor, "3.6.0").await;
    assert_eq!(survivor.stop(), None);
    restart_as(&mut survivor, &etcd_36.binary);
    assert_eq!(survivor.client().get("a").await.as_deref(), Some("1"));
}
