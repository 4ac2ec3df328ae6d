//! The console in a real browser: the scripts in `tests/clients/browser` use it as people do. The modules check
//! `kvorumctl console` without a browser.

mod access;
mod etcd;
mod tool;

use std::path::{Path, PathBuf};
use std::process::Command;

use kvorum_testkit::folder::Folder;
use kvorum_testkit::process::{Cluster, Member, Program};
use kvorum_testkit::tools::{self, Browser};

use tool::Tool;

/// The pictures that the book and the README show.
const PICTURES: &[&str] = &["console-now-wide-light", "console-keys-wide-light"];

/// If this variable is 1, the test replaces the pictures in `docs`.
const WRITE: &str = "KVORUM_WRITE_PICTURES";

#[tokio::test(flavor = "multi_thread")]
async fn people_use_the_console() {
    let Some(browser) = tools::or_skip(tools::browser()) else { return };
    let member = Program::new("infra", &tools::kvorum());
    let folder = Folder::new();
    let pictures = folder.path().join("pictures");
    for (script, members) in [("console.mjs", &[&member; 3][..]), ("editing.mjs", &[&member][..])] {
        let cluster = Cluster::bootstrap(members, &[]).await;
        let mut visit = visit(&browser, script, &cluster.urls()[0], &pictures);
        let visited = tokio::task::spawn_blocking(move || tools::run(&mut visit)).await.expect("no panic");
        visited.unwrap_or_else(|error| panic!("{error}"));
    }
    if std::env::var(WRITE).as_deref() == Ok("1") {
        for name in PICTURES {
            let file = format!("{name}.png");
            let target = tools::workspace_root().join("docs").join(&file);
            std::fs::copy(pictures.join(file), target).expect("the picture can be copied");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn people_use_the_console_in_an_outage() {
    let Some(browser) = tools::or_skip(tools::browser()) else { return };
    let mut cluster = Cluster::bootstrap(&[&Program::new("infra", &tools::kvorum()); 3], &["--auto-repair"]).await;
    let pictures = Folder::new();
    let mut visit = visit(&browser, "outage.mjs", &cluster.urls()[0], pictures.path());
    let visit = tokio::task::spawn_blocking(move || tools::run(&mut visit));

    while !visit.is_finished() && cluster.client(0).get("watching").await.is_none() {
        tokio::time::sleep(std::time::Duration::from_millis(200)).await;
    }
    cluster.members[1..].iter_mut().for_each(Member::kill);
    for member in &mut cluster.members[1..] {
        std::fs::remove_dir_all(member.folder().join("data")).expect("it exists");
        member.launch().expect("the member starts");
    }
    visit.await.expect("no panic").unwrap_or_else(|error| panic!("{error}"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_console_tells_the_present() {
    let Some(browser) = tools::or_skip(tools::browser()) else { return };
    let cluster = Cluster::bootstrap(&[&Program::new("infra", &tools::kvorum()); 3], &["--bcrypt-cost=4"]).await;
    let pictures = Folder::new();
    let processes: Vec<String> = cluster.members.iter().map(|member| member.process_id().to_string()).collect();
    let mut visit = visit(&browser, "present.mjs", &cluster.urls()[0], pictures.path());
    visit.env("PROCESSES", processes.join(","));
    let visited = tokio::task::spawn_blocking(move || tools::run(&mut visit)).await.expect("no panic");
    visited.unwrap_or_else(|error| panic!("{error}"));
}

#[test]
fn people_use_the_console_of_the_tool_on_etcd() {
    let Some(browser) = tools::or_skip(tools::browser()) else { return };
    let Some(etcd) = tools::or_skip(tools::etcd()) else { return };
    let member = Member::start(&etcd, &[]).expect("etcd starts");
    let tool = Tool::start(&mut tool::command(member.url()));
    let mut visit = visit(&browser, "tool.mjs", member.url(), &member.folder().path().join("pictures"));
    tools::run(visit.env("LINK", &tool.link)).unwrap_or_else(|error| panic!("{error}"));
}

fn visit(browser: &Browser, script: &str, server: &str, pictures: &Path) -> Command {
    let mut visit = Command::new(&browser.node);
    visit.arg(tools::workspace_root().join("tests/clients/browser").join(script)).arg(server).arg(pictures);
    visit.env("CHROMIUM", &browser.chromium).env("MODULES", &browser.modules).env("CTL", tools::kvorumctl());
    visit
}

/// etcd 3.4 to 3.7.
fn all_etcd() -> Vec<PathBuf> {
    let releases = [tools::etcd_34(), tools::etcd_35(), tools::previous_etcd(), tools::etcd()];
    releases.into_iter().filter_map(tools::or_skip).collect()
}
