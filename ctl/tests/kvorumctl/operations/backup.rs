//! `snapshot save` with several endpoints and without a quorum, and snapshots in pipes.

use std::fs::{self, File};

use kvorum_api::etcdserverpb::{MemberPromoteRequest, SnapshotRequest};
use kvorum_api::healthpb::HealthCheckRequest;
use kvorum_api::healthpb::health_check_response::ServingStatus;
use kvorum_api::healthpb::health_client::HealthClient;
use kvorum_testkit::command::{Outcome, finish, kvorumutl};
use kvorum_testkit::network::Flow;
use kvorum_testkit::process::Program;
use kvorum_testkit::tools;
use kvorum_testkit::wait::{run, until};

use super::{SILENCE_TIMEOUT, Site};

with_each_server!(
    no_learner_and_no_corrupt_member,
    a_snapshot_passes_through_standard_output_and_input,
    #[ignore = "long"]
    no_member_that_is_cut_off,
    #[ignore = "long"]
    a_member_that_is_cut_off_gives_only_its_own_copy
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

async fn a_snapshot_passes_through_standard_output_and_input(program: Program) {
    let site = Site::start(&program, 2, &[]).await;
    let revision = site.cluster.client(0).put("key", "value").await;
    let saved = site.command("snapshot save -").output().expect("the tool starts");
    assert!(saved.status.success() && !site.home.join("-").exists(), "{}", String::from_utf8_lossy(&saved.stderr));

    let receive = |bytes: &[u8]| {
        fs::write(site.home.join("input"), bytes).expect("the file is written");
        let input = File::open(site.home.join("input")).expect("the file exists");
        Outcome::from(site.command("snapshot receive file").stdin(input).output().expect("the tool starts"))
    };
    receive(&saved.stdout).check(0, &["Snapshot saved at file\n"]);
    let mut damaged = saved.stdout.clone();
    damaged[5000] ^= 1;
    for bytes in [&[][..], &saved.stdout[..4096], &damaged] {
        receive(bytes).check(3, &["no complete snapshot"]);
    }
    assert!(!site.home.join("file.part").exists());
    let mut status = kvorumutl();
    status.args(["snapshot", "status", "-w", "json"]).arg(site.home.join("file"));
    assert_eq!(finish(status, "").json()["revision"], revision);

    let full = File::create("/dev/full").expect("the device exists");
    Outcome::from(site.command("snapshot save -").stdout(full).output().expect("the tool starts"))
        .check(5, &["no space left on device"]);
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

fn revision_of(site: &Site, file: &str) -> i64 {
    site.run(&format!("snapshot status {file} -w json")).json()["revision"].as_i64().expect("a revision")
}

async fn a_member_that_is_cut_off_gives_only_its_own_copy(program: Program) {
    let (mut site, network) = Site::with_network(&program).await;
    let early = site.cluster.client(2).put("key", "early").await;
    network.set_boundary(&[2], Flow::Held, Flow::Held);
    site.cluster.client(0).put("key", "late").await;
    site.endpoints = site.cluster.members[2].url().to_owned();

    site.run("snapshot save file").check(5, &["--own-copy"]);
    assert!(!site.home.join("file").exists());
    site.run("snapshot save file --own-copy").check(0, &[]);
    assert_eq!(revision_of(&site, "file"), early);
}

#[test]
#[ignore = "long"]
fn without_a_quorum_etcds_clients_get_no_snapshot_and_a_password_gets_the_own_copy() {
    run(async {
        let mut site = Site::start(&Program::new("m", &tools::kvorum()), 2, &["--bcrypt-cost=4"]).await;
        let revision = site.cluster.client(0).put("key", "value").await;
        site.cluster.members[1].kill();
        let begun = site.cluster.client(0).maintenance().snapshot(SnapshotRequest {}).await;
        let refusal = begun.expect("headers").into_inner().message().await.expect_err("no snapshot");
        assert!(refusal.message().contains("--own-copy"), "{refusal}");

        site.cluster.members[1].restart().expect("it starts");
        site.endpoints = site.cluster.members[0].url().to_owned();
        site.enable_authentication();
        site.run("user add ann:apple").check(0, &[]);
        site.cluster.members[1].kill();
        site.run("snapshot save file --dial-timeout=2s").check(5, &["--own-copy"]);
        site.run("snapshot save file --dial-timeout=2s --own-copy").check(0, &[]);
        assert_eq!(revision_of(&site, "file"), revision);
        for (user, refusal) in [("root:wrong", "authentication failed"), ("ann:apple", "permission denied")] {
            site.user = user;
            site.run("snapshot save other --dial-timeout=2s --own-copy").check(5, &[refusal]);
        }
    });
}

#[test]
#[ignore = "long"]
fn a_member_that_has_restarted_without_a_quorum_gives_its_own_copy() {
    run(async {
        for has_users in [false, true] {
            let mut site = Site::start(&Program::new("m", &tools::kvorum()), 2, &["--bcrypt-cost=4"]).await;
            let revision = site.cluster.client(0).put("key", "value").await;
            site.endpoints = site.cluster.members[0].url().to_owned();
            if has_users {
                site.enable_authentication();
            }
            site.cluster.members[1].kill();
            site.cluster.members[0].stop();
            site.cluster.members[0].launch().expect("it starts");

            site.run("snapshot save file --dial-timeout=2s --own-copy").check(0, &[]);
            assert_eq!(revision_of(&site, "file"), revision);
            if has_users {
                site.user = "root:wrong";
                site.run("snapshot save other --dial-timeout=2s --own-copy").check(5, &["authentication failed"]);
            }
        }
    });
}

#[test]
fn a_learner_gives_a_current_snapshot_and_serves_only_after_its_promotion() {
    run(async {
        let program = Program::new("m", &tools::kvorum());
        let mut site = Site::start(&program, 1, &[]).await;
        site.cluster.join(&program, true, 0).await;
        let revision = site.cluster.client(0).put("key", "value").await;
        let learner = &site.cluster.members[1];
        site.run(&format!("snapshot save file --endpoints={}", learner.url())).check(0, &[]);
        assert_eq!(revision_of(&site, "file"), revision);

        let mut health = HealthClient::connect(learner.url().to_owned()).await.expect("a connection");
        let mut changes = health.watch(HealthCheckRequest::default()).await.expect("a stream").into_inner();
        let mut next = async || changes.message().await.expect("no error").expect("a status").status();
        assert_eq!(next().await, ServingStatus::NotServing);
        let checked = health.check(HealthCheckRequest::default()).await.expect("a status");
        assert_eq!(checked.into_inner().status(), ServingStatus::NotServing);
        let promote =
            async || site.cluster.client(0).cluster().member_promote(MemberPromoteRequest { id: learner.id }).await;
        until("the learner is promoted", promote).await;
        assert_eq!(next().await, ServingStatus::Serving);
    });
}
