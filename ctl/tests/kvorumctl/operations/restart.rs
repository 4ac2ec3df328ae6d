//! The waits of a rolling restart.

use kvorum_testkit::network::Flow;
use kvorum_testkit::process::Program;
use kvorum_testkit::tools;
use rustix::process::Signal;

use super::{SILENCE_TIMEOUT, Site};

with_each_server!(
    a_loop_stops_one_member_at_a_time,
    small_clusters_need_consent_but_learners_do_not,
    a_learner_among_the_endpoints_with_a_password,
    #[ignore = "long"]
    a_member_that_ends_does_not_prolong_a_round,
    #[ignore = "long"]
    members_that_are_cut_off_do_not_count,
);

async fn a_loop_stops_one_member_at_a_time(program: Program) {
    let mut site = Site::start(&program, 3, &["--bcrypt-cost=4"]).await;
    site.cluster.move_leader(0).await;
    site.enable_authentication();
    // The others are found in the member list.
    site.endpoints = site.cluster.members[0].url().to_owned();
    let started = site.run("member wait-safe-to-stop m-2").check(0, &["m-2 may be stopped"]).output;
    let ready = site.spawn_until(&format!("member wait-ready m-2 --started-after {started}"), "has not restarted yet");
    site.cluster.members[1].stop();

    let safe = site.spawn_until("member wait-safe-to-stop m-3", "needs 2 healthy voters and has 1: m-2 at");
    site.run("member wait-safe-to-stop m-3 --timeout=500ms").check(10, &["--timeout has passed"]);
    site.run("member wait-ready m-2 --timeout=500ms").check(10, &["--timeout has passed"]);
    // A loop that was interrupted here can be repeated.
    assert_eq!(site.run("member wait-safe-to-stop m-2").check(0, &[]).output, "0\n");

    site.cluster.members[1].restart().expect("the member starts");
    ready.finish().check(0, &["m-2 is ready"]);
    safe.finish().check(0, &["m-3 may be stopped"]);
    site.run("member wait-ready m-9").check(128, &["no member has the name or id \"m-9\""]);
    site.run("member wait-ready m-2 --started-after=").check(128, &["--started-after"]);
    site.run("member wait-ready m-2 --user=root:wrong").check(1, &["authentication failed"]);
}

/// The test takes the steps of a repair itself, so that the member stays out of the list for as long as needed.
#[tokio::test]
#[ignore = "long"]
async fn a_member_is_awaited_between_its_removal_and_its_addition() {
    let mut site = Site::start(&Program::new("m", &tools::kvorum()), 3, &[]).await;
    site.cluster.move_leader(0).await;
    site.cluster.members[2].kill();
    let all = std::mem::replace(&mut site.endpoints, site.cluster.members[0].url().to_owned());
    let operands = ["m-3".to_owned(), format!("{:x}", site.cluster.members[2].id)];
    let early = operands.map(|operand| site.spawn_until(&format!("member wait-ready {operand}"), "does not answer"));

    site.run("member retire m-3").check(0, &[]);
    site.endpoints = all;
    site.run("member wait-ready m-3 --timeout=6s").check(10, &["--timeout has passed"]);

    let url = site.cluster.members[2].peer_url();
    site.run(&format!("member start m-3 --peer-urls={url} --data-dir=empty -- true")).check(0, &["Added the learner"]);
    let members = site.cluster.initial_cluster();
    let new = &mut site.cluster.members[2];
    std::fs::remove_dir_all(new.folder().join("data")).expect("the member has data");
    new.set_initial_cluster(members, true);
    new.restart().expect("the member joins");
    for command in early {
        command.finish().check(0, &["m-3 is ready"]);
    }
}

async fn small_clusters_need_consent_but_learners_do_not(program: Program) {
    let mut site = Site::start(&program, 1, &["--bcrypt-cost=4"]).await;
    let learner = site.cluster.join(&program, true, 0).await;
    site.enable_authentication();
    site.run("member wait-safe-to-stop m-1").check(11, &["--allow-downtime"]);
    site.run("member wait-safe-to-stop m-1 --allow-downtime").check(0, &[]);
    site.run("member wait-safe-to-stop m-2").check(0, &[]);
    site.cluster.members[learner].stop();
    let ready = site.spawn_until("member wait-ready m-2", "does not answer");
    site.cluster.members[learner].restart().expect("the learner starts");
    ready.finish().check(0, &["m-2 is ready"]);

    site.run("member promote m-2").check(0, &[]);
    site.run("member wait-ready m-2").check(0, &[]);
    site.run("member wait-safe-to-stop m-2").check(11, &["--allow-downtime"]);
    site.run("member wait-safe-to-stop m-2 --allow-downtime").check(0, &[]);
}

/// A learner refuses logins, and forgets simple tokens when it restarts.
async fn a_learner_among_the_endpoints_with_a_password(program: Program) {
    let mut site = Site::start(&program, 1, &["--bcrypt-cost=4"]).await;
    let learner = site.cluster.join(&program, true, 0).await;
    site.enable_authentication();
    site.endpoints = site.cluster.urls().join(",");
    site.spawn_until("member wait-ready m-2", "m-2 is ready").finish().check(0, &[]);
    site.spawn_until("snapshot save file", "of m-1 at").finish().check(0, &[]);
    assert_eq!(site.spawn_until("support-bundle file", "answered").next_line(), "Support bundle saved at file");
    let bundle = std::fs::read(site.home.join("file")).expect("the bundle is saved");
    let bundle: serde_json::Value = serde_json::from_slice(&bundle).expect("it is JSON");
    assert_eq!(bundle["members"][learner]["status"]["isLearner"], true, "{}", bundle["members"][learner]["status"]);
}

async fn a_member_that_ends_does_not_prolong_a_round(program: Program) {
    let mut site = Site::start(&program, 3, &[]).await;
    site.cluster.move_leader(0).await;
    let ready = site.spawn_until("member wait-ready m-3 --started-after=1e12", "has not restarted yet");
    site.cluster.members[2].signal(Signal::STOP);
    // Longer than the pause between two rounds, so that one is under way.
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    site.cluster.members[2].kill();
    while !ready.next_error_line().contains("does not answer") {}
}

async fn members_that_are_cut_off_do_not_count(program: Program) {
    let (site, network) = Site::with_network(&program).await;
    // Both follow the leader, but could not elect another one.
    network.set(1, 2, Flow::Cut);
    network.set(2, 1, Flow::Cut);
    kvorum_testkit::wait::until("the followers notice it", async || {
        let outcome = site.run("member wait-safe-to-stop m-1 --timeout=3s");
        if outcome.code == 10 && outcome.errors.contains("not connected") { Ok(()) } else { Err(outcome.errors) }
    })
    .await;
    site.run("member wait-safe-to-stop m-2").check(0, &[]);
    network.heal();
    site.run("member wait-safe-to-stop m-1").check(0, &[]);

    network.set_boundary(&[2], Flow::Open, Flow::Held);
    let safe = site.spawn_until(&format!("member wait-safe-to-stop m-2 {SILENCE_TIMEOUT}"), "and has 1: m-3 ");
    let ready = site.spawn_until(&format!("member wait-ready m-3 {SILENCE_TIMEOUT}"), "Waiting: m-3 ");
    network.heal();
    safe.finish().check(0, &[]);
    ready.finish().check(0, &[]);
}
