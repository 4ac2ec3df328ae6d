//! `snapshot save` with several endpoints, and snapshots in pipes.

use std::fs::{self, File};

use kvorum_testkit::command::{Outcome, finish, kvorumutl};
use kvorum_testkit::network::Flow;
use kvorum_testkit::process::Program;

use super::{SILENCE_TIMEOUT, Site};

with_each_server!(
    no_learner_and_no_corrupt_member,
    a_snapshot_passes_through_standard_output_and_input,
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
