//! `snapshot save` with several endpoints.

use kvorum_testkit::command::{finish, kvorumutl};
use kvorum_testkit::network::Flow;
use kvorum_testkit::process::Program;

use super::{SILENCE_TIMEOUT, Site};

with_each_server!(
    no_learner_and_no_corrupt_member,
    #[ignore = "long"]
    no_member_that_is_cut_off
);

async fn no_learner_and_no_corrupt_member(program: Program) {
    let mut site = Site::start(&program, 2, &["--strict-reconfig-check=false"]).await;
    site.cluster.move_leader(0).await;
    site.cluster.join(&program, true, 0).await;
    site.endpoints = format!("{},{}", site.cluster.urls().join(","), kvorum_testkit::ports::free_url());
    site.run("snapshot save file").check(0, &["of m-2 at", "Snapshot saved at file\n"]);
    site.raise_corrupt(site.cluster.members[1].id).await;
    site.run("snapshot save file").check(0, &["of m-1 at"]);

    let other = Site::start(&program, 1, &[]).await;
    site.run(&format!("snapshot save other --endpoints={},{}", site.endpoints, other.endpoints))
        .check(5, &["different clusters"]);
    assert!(!site.home.join("other").exists());
}

async fn no_member_that_is_cut_off(program: Program) {
    let (mut site, network) = Site::with_network(&program).await;
    network.set_boundary(&[2], Flow::Held, Flow::Held);
    let revision = site.cluster.client(0).put("key", "value").await;
    site.endpoints = [2, 0].map(|index| site.cluster.members[index].url()).join(",");
    // The command's timeout must be enough for the download, so the choice has a shorter one.
    site.spawn_until("snapshot save file --dial-timeout=10s", "of m-1 at").finish().check(0, &[]);
    let mut status = kvorumutl();
    status.args(["snapshot", "status", "-w", "json"]).arg(site.home.join("file"));
    assert_eq!(finish(status, "").json()["revision"], revision);

    site.cluster.members[1].kill();
    site.run(&format!("snapshot save other {SILENCE_TIMEOUT}")).check(5, &["no healthy member", "only its endpoint"]);
    assert!(!site.home.join("other").exists());
}
