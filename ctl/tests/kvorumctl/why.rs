//! `why` with endpoints that are not one cluster.

use std::path::Path;

use kvorum_testkit::command::{self, Outcome, finish, kvorumctl};
use kvorum_testkit::process::Member;
use kvorum_testkit::{Folder, tools};

fn run(endpoints: &[&str], arguments: &[&str]) -> Outcome {
    let mut command = kvorumctl();
    command.args(["--endpoints", &endpoints.join(",")]).args(arguments);
    finish(command, "")
}

async fn separate_restores_are_told_from_two_urls_of_one_member(server: &Path, tool: &Path) {
    let folder = Folder::new();
    let backup = folder.file("backup.db");
    let source = Member::start(server, &[]).expect("the server must start");
    run(&[source.url()], &["snapshot", "save", &backup]).check(0, &[]);
    let alias = source.url().replace("127.0.0.1", "localhost");
    let same = run(&[source.url(), &alias], &["why"]);
    assert!(!same.output.contains("-cluster\n"), "{same:?}");

    let restored = |flags: &[&str]| {
        let mut member = Member::prepare(server, flags);
        let mut restore = command::of(tool);
        restore.args(["snapshot", "restore", &backup, "--data-dir", &member.folder().file("data")]);
        finish(restore, "").check(0, &[]);
        member.restart().expect("the restored member must start");
        member
    };
    let advertised = format!("--advertise-client-urls={}", source.url());
    let [first, twin] = [(); 2].map(|()| restored(&[&advertised]));
    let renamed = restored(&[]);
    let split = ["CRITICAL split-cluster", "are not one cluster"];
    run(&[first.url(), renamed.url()], &["why"]).check(11, &split);
    // Only their values differ.
    first.client().put("owner", "first").await;
    twin.client().put("owner", "twin").await;
    run(&[first.url(), twin.url()], &["why"]).check(11, &split);
    let foreign = run(&[first.url(), source.url()], &["why"]);
    assert!(foreign.code == 11 && foreign.output.matches("other-cluster").count() == 1, "{foreign:?}");
}

#[tokio::test]
async fn members_that_were_restored_separately_are_not_one_cluster() {
    separate_restores_are_told_from_two_urls_of_one_member(&tools::kvorum(), &tools::kvorumutl()).await;
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn members_of_etcd_that_were_restored_separately_are_not_one_cluster() {
    let Some(etcd) = tools::or_skip(tools::released("etcd")) else { return };
    let Some(etcdutl) = tools::or_skip(tools::released("etcdutl")) else { return };
    separate_restores_are_told_from_two_urls_of_one_member(&etcd, &etcdutl).await;
}
