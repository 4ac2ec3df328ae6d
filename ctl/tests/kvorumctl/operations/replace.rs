//! `member replace`.

use kvorum_testkit::Folder;
use kvorum_testkit::network::Flow;
use kvorum_testkit::ports::free_url;
use kvorum_testkit::process::{Cluster, Member, Program};

use super::{SILENCE_TIMEOUT, Site};

with_each_server!(
    a_dead_member_and_repetitions,
    a_learner_in_the_way_is_named,
    a_shell_reads_the_settings_as_they_are,
    #[ignore = "long"]
    the_leader_at_the_only_endpoint,
    #[ignore = "long"]
    a_plan_continues_on_another_machine,
    #[ignore = "long"]
    refusals_change_nothing,
    #[ignore = "long"]
    a_repetition_waits_for_a_new_member_that_lags,
);

/// Starts a member on an empty data directory, with the printed settings.
fn start_with(member: &mut Member, settings: &str) {
    let value = |name: &str| {
        let line = settings.lines().find_map(|line| line.strip_prefix(&format!("ETCD_{name}=")));
        line.expect("the setting is printed").trim_matches('"').to_owned()
    };
    assert_eq!(value("INITIAL_ADVERTISE_PEER_URLS"), member.peer_url());
    member.name = value("NAME");
    member.set_initial_cluster(value("INITIAL_CLUSTER"), value("INITIAL_CLUSTER_STATE") == "existing");
    std::fs::remove_dir_all(member.folder().join("data")).ok();
    member.restart().expect("the new member starts");
}

fn list(site: &Site) -> String {
    site.run("member list").check(0, &[]).output
}

async fn a_dead_member_and_repetitions(program: Program) {
    let mut site = Site::start(&program, 3, &[]).await;
    site.cluster.move_leader(0).await;
    site.cluster.client(0).put("key", "value").await;
    let old_id = format!("{:x}", site.cluster.members[2].id);
    site.cluster.members[2].kill();
    // Dropping it kills it. In a cluster this young, the addition is usually still refused.
    drop(site.spawn_until("member replace m-3", "Removed m-3"));
    drop(site.spawn_until("member replace m-3", "has not started"));
    site.run("member replace m-3 --timeout=500ms").check(10, &["--timeout has passed"]);
    let settings = site.run("member replace m-3 --no-wait").check(0, &[]).output;
    start_with(&mut site.cluster.members[2], &settings);
    site.run("member replace m-3").check(0, &["Promoted m-3", "Member m-3 is replaced"]);
    assert_eq!(site.cluster.client(2).get("key").await.as_deref(), Some("value"));
    let after = list(&site);
    assert!(after.matches(", false\n").count() == 3 && !after.contains(&old_id), "{after}");

    site.run("member replace m-3").check(0, &["the new member already"]);
    site.run(&format!("member replace {old_id}")).check(0, &["Member m-3 is replaced"]);
    let home = std::mem::replace(&mut site.home, Folder::new());
    site.run("member replace m-3").check(11, &["m-3 is running", "give its id"]);
    let alias = site.cluster.members[2].peer_url().replace("127.0.0.1", "localhost");
    site.run(&format!("member replace m-3 --peer-urls={alias}")).check(11, &["m-3 is running at this address"]);
    let taken = site.cluster.members[0].url().to_owned();
    site.run(&format!("member replace m-3 --peer-urls={taken}")).check(11, &["m-1 serves clients"]);
    for url in ["http://127.0.0.1:99999", "http://0.0.0.0:2380"] {
        site.run(&format!("member replace m-3 --peer-urls={url}")).check(128, &["no member can be called"]);
    }
    for operand in [&*alias, "'m-3;m-2'", "'[m-3]'"] {
        site.run(&format!("member retire {operand}")).check(128, &["no member has the name or id"]);
    }
    site.home = home;
    site.cluster.members[2].kill();
    site.run("member replace m-3").check(11, &["may only be restarting"]);
    assert_eq!(list(&site), after);
}

async fn a_learner_in_the_way_is_named(program: Program) {
    let mut site = Site::start(&program, 3, &["--strict-reconfig-check=false"]).await;
    site.cluster.move_leader(0).await;
    let forgotten = free_url();
    site.run(&format!("member add forgotten --learner --peer-urls={forgotten}")).check(0, &[]);
    site.cluster.members[2].kill();

    let replace = site.spawn_until("member replace m-3 --no-wait", &format!("at {forgotten})"));
    site.run(&format!("member retire {forgotten}")).check(0, &[]);
    replace.finish().check(0, &["ETCD_NAME=\"m-3\""]);
}

async fn a_shell_reads_the_settings_as_they_are(program: Program) {
    let rename = |members: &mut [Member]| "${HOME}`id`".clone_into(&mut members[1].name);
    let (cluster, ()) = Cluster::bootstrap_with(&[&program; 2], &["--strict-reconfig-check=false"], rename).await;
    cluster.move_leader(0).await;
    let site = Site::of(cluster);
    let [first, second] = [free_url(), free_url()];
    let line =
        format!("member replace {:x} --no-wait --peer-urls={first} --peer-urls={second}", site.cluster.members[1].id);

    let settings = site.run(&line).check(0, &["ETCD_NAME='${HOME}`id`'\n", "ETCD_INITIAL_CLUSTER='"]).output;
    assert!(settings.contains(&first) && settings.contains(&second), "{settings}");

    // The output of `member add` is etcdctl's.
    site.run(&format!("member retire {first}")).check(0, &["Removed"]);
    let added = site.run(&format!("member add $x --learner --peer-urls={first}")).check(0, &[]);
    assert!(added.output.contains("ETCD_NAME=\"$x\"") && added.errors.contains("ETCD_NAME='$x'"), "{added:?}");
}

/// As just after the promotion, of which the new member learns last.
async fn a_repetition_waits_for_a_new_member_that_lags(program: Program) {
    let (mut site, network) = Site::with_network(&program).await;
    site.cluster.members[2].kill();
    let settings = site.run("member replace m-3 --no-wait").check(0, &[]).output;
    start_with(&mut site.cluster.members[2], &settings);
    site.run("member replace m-3").check(0, &["Promoted m-3"]);
    network.set_boundary(&[2], Flow::Open, Flow::Held);
    let repetition = site.spawn_until(&format!("member replace m-3 {SILENCE_TIMEOUT}"), "Waiting: m-3 ");
    network.heal();
    repetition.finish().check(0, &["Member m-3 is replaced"]);
}

async fn the_leader_at_the_only_endpoint(program: Program) {
    let mut site = Site::start(&program, 3, &["--bcrypt-cost=4"]).await;
    site.cluster.move_leader(0).await;
    site.enable_authentication();
    site.endpoints = site.cluster.members[0].url().to_owned();
    let mut new = Member::prepare(&program.binary, &["--election-timeout=5000"]);
    let line = format!("member replace m-1 --peer-urls={}", new.peer_url());
    let replace = site.spawn_until(&line, "Moved the leadership from m-1");
    start_with(&mut new, &replace.next_lines(4).join("\n"));
    replace.finish().check(0, &["Removed m-1", "Promoted m-1", "Member m-1 is replaced"]);
    site.cluster.members[0].wait().expect("the old member stops by itself");
    site.endpoints = new.url().to_owned();
    let after = list(&site);
    assert!(after.matches(", false\n").count() == 3 && after.contains(&format!("m-1, {}", new.peer_url())), "{after}");
    site.run(&line).check(0, &["the new member already"]);
    assert_eq!(list(&site), after);
}

async fn a_plan_continues_on_another_machine(program: Program) {
    let mut site = Site::start(&program, 2, &[]).await;
    let old_id = site.cluster.members[1].id;
    site.run(&format!("member replace {old_id:x} --no-wait")).check(0, &["Removed m-2"]);
    site.cluster.members[1].wait().expect("the old member stops by itself");
    // A wrong URL can be corrected, too.
    let wrong = free_url();
    site.run(&format!("member replace m-2 --no-wait --peer-urls={wrong}")).check(0, &[&format!("m-2={wrong}")]);
    let line = format!("member replace m-2 --no-wait --peer-urls={}", site.cluster.members[1].peer_url());
    site.run(&line).check(0, &["Removed"]);

    site.home = Folder::new();
    site.run("member replace m-2").check(128, &["give --peer-urls"]);
    let settings = site.run(&line).check(0, &[]).output;
    start_with(&mut site.cluster.members[1], &settings);
    // With one voter, promoting a learner that is down would end the quorum.
    site.run("member wait-ready m-2").check(0, &[]);
    site.cluster.members[1].kill();
    drop(site.spawn_until("member replace m-2", "does not answer"));
    assert_eq!(list(&site).matches(", true\n").count(), 1);
    site.cluster.members[1].restart().expect("the learner starts");
    site.run("member wait-ready m-2").check(0, &[]);
    site.home = Folder::new();
    site.run("member replace m-2").check(0, &["Promoted m-2"]);
}

async fn refusals_change_nothing(program: Program) {
    let single = Site::start(&program, 1, &[]).await;
    single.run(&format!("member replace {:x}", single.cluster.members[0].id)).check(11, &["the only voter"]);

    // Without the server's own check, only the command protects the quorum.
    let mut site = Site::start(&program, 3, &["--strict-reconfig-check=false"]).await;
    site.cluster.move_leader(0).await;
    let before = list(&site);
    let taken = site.cluster.members[0].peer_url();
    site.run(&format!("member replace m-2 --peer-urls={taken}")).check(11, &["m-1 has this peer URL"]);
    site.run("member replace m-2 --peer-urls=nonsense").check(1, &["URL scheme"]);
    site.run(&format!("member replace m-9 --peer-urls={}", free_url())).check(128, &["m-9"]);
    site.cluster.members[2].kill();
    site.run(&format!("member replace {:x} {SILENCE_TIMEOUT}", site.cluster.members[1].id))
        .check(11, &["nothing was changed", "needs 2 healthy voters and has 1: m-3 at"]);
    assert_eq!(list(&site), before);

    // A corrupt member is meant, although it runs.
    site.cluster.members[2].restart().expect("the member starts");
    site.raise_corrupt(site.cluster.members[1].id).await;
    site.run("member replace m-2 --no-wait").check(0, &["Removed m-2"]);
}
