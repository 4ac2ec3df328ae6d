//! Members with `--archive`, and what `kvorumutl` restores from it.

mod disasters;
mod histories;
mod load;
mod troubles;

use std::path::Path;
use std::process::Command;

use kvorum_api::etcdserverpb as pb;
use kvorum_api::mvccpb::KeyValue;
use kvorum_testkit::client::whole_range;
use kvorum_testkit::command;
use kvorum_testkit::http;
use kvorum_testkit::process::{Cluster, Member, Program, QUICK_ELECTIONS};
use kvorum_testkit::wait::{eventually, until, until_value};
use kvorum_testkit::{Client, Folder, run, tools};

const NEW_TIMELINE: &str = "began a new timeline in the archive";

/// The folder of an archive, behind a link that a test can break.
struct Store(Folder);

impl Store {
    fn new() -> Store {
        let store = Store(Folder::new());
        std::fs::create_dir(store.0.join("volume")).expect("a folder");
        store.set_reachable(true);
        store
    }

    fn set_reachable(&self, is_reachable: bool) {
        std::os::unix::fs::symlink(if is_reachable { "volume" } else { "missing" }, self.0.join("next"))
            .expect("a link");
        std::fs::rename(self.0.join("next"), self.0.join("mount")).expect("the link is replaced");
    }

    fn flag(&self) -> String {
        format!("--archive={}", self.0.file("mount/archive"))
    }

    /// A member without an archive, restored to the latest point with its revisions and history as they were.
    fn restore(&self, flags: &[&str]) -> Member {
        let mut member = Member::prepare(&tools::kvorum(), &[]);
        let mut restore = command::kvorumutl();
        restore.args(["snapshot", "restore", "--keep-revisions", &self.flag()]).args(flags);
        if !flags.iter().any(|flag| flag.starts_with("--at=")) {
            restore.arg("--at=latest");
        }
        tools::run(restore.arg("--data-dir").arg(member.folder().join("data"))).expect("the archive is restored");
        member.restart().expect("the restored member starts");
        member
    }

    async fn assert_restores(&self, flags: &[&str], expected: &Member) {
        let restored = self.restore(flags);
        assert_eq!(keys(&restored.client(), 0).await, keys(&expected.client(), 0).await);
    }
}

fn start(flags: &[&str]) -> Member {
    Member::start(&tools::kvorum(), flags).expect("the member starts")
}

async fn start_three(flags: &[&str]) -> Cluster {
    Cluster::bootstrap(&[&Program::new("member", &tools::kvorum()); 3], &[flags, &[QUICK_ELECTIONS]].concat()).await
}

fn metric(member: &Member, series: &str) -> i64 {
    http::metric(member.url(), series).unwrap_or_else(|| panic!("no metric {series}")) as i64
}

fn archived(member: &Member) -> i64 {
    metric(member, "kvorum_archive_revision")
}

/// Puts a key, and waits until this member knows that the archive has it.
async fn put_and_archive(member: &Member, key: &str) {
    let revision = member.put_eventually(key).await;
    until_value("the archive has the put", || archived(member), |archived| *archived >= revision).await;
}

/// The current revision, and all keys at `revision`.
async fn keys(client: &Client, revision: i64) -> (i64, Vec<KeyValue>) {
    let read = until("the member answers", async || client.kv().range(whole_range()).await).await.into_inner();
    let at = client.kv().range(pb::RangeRequest { revision, ..whole_range() }).await.expect("the revision exists");
    (read.header.expect("a header").revision, at.into_inner().kvs)
}

/// How many timelines these members have begun since their first start.
fn timelines(members: &[Member]) -> usize {
    members.iter().map(|member| member.log().matches(NEW_TIMELINE).count()).sum()
}

fn copy_folder(from: &Path, to: &Path) {
    tools::run(Command::new("cp").arg("-R").args([from, to])).expect("the folder is copied");
}
