//! The commands of both tools that read an archive, which a member process writes to a folder.

mod damage;
mod keys;
mod restore;

use std::path::Path;
use std::process::{Child, Command, Stdio};

use kvorum_testkit::command::{Outcome, finish, kvorumctl, kvorumutl};
use kvorum_testkit::process::Member;
use kvorum_testkit::wait::until_value;
use kvorum_testkit::{Folder, tools};

/// A member that archives, and a folder in which the tools run. The archive is `archive` in it.
struct Site {
    member: Member,
    folder: Folder,
}

/// The last line with arguments to paste.
fn offer(outcome: &Outcome) -> &str {
    let lines = outcome.output.lines().chain(outcome.errors.lines()).map(str::trim);
    lines.rev().find(|line| line.starts_with("--timeline ")).unwrap_or_else(|| panic!("no arguments: {outcome:?}"))
}

impl Site {
    /// Returns when the archive has its first full copy, so that every later point can be restored and verified.
    async fn start(flags: &[&str]) -> Self {
        let folder = Folder::new();
        let archive = format!("--archive={}", folder.file("archive"));
        let member = Member::start(&tools::kvorum(), &[&[&*archive], flags].concat()).expect("the member must start");
        let site = Self { member, folder };
        until_value(
            "the archive is verified",
            || site.run("kvorumutl archive verify"),
            |verified| verified.output.contains("equal the cluster's"),
        )
        .await;
        site
    }

    /// Waits until a timeline can be restored up to a revision.
    async fn wait_for(&self, timeline: u32, revision: i64) {
        let list = || self.run(&format!("kvorumutl archive list -w json --timeline {timeline}"));
        until_value(&format!("the archive has revision {revision}"), list, |listed| {
            let timeline = || listed.json()["timelines"][0].take();
            listed.code == 0
                && timeline()["first"].is_object()
                && timeline()["last"]["revision"].as_i64() >= Some(revision)
        })
        .await;
    }

    /// Puts a key, and waits until the archive has it. Returns its revision.
    async fn put_archived(&self, key: &str, value: &str) -> i64 {
        let revision = self.member.client().put(key, value).await;
        self.wait_for(1, revision).await;
        revision
    }

    /// The words of `line` are separated by spaces. Commands that read an archive get this one, unless they name
    /// another.
    fn command(&self, line: &str) -> Command {
        let mut words = line.split_whitespace().map(|word| if word == "''" { "" } else { word });
        let mut command = if words.next() == Some("kvorumctl") { kvorumctl() } else { kvorumutl() };
        command.args(words).current_dir(self.folder.path()).env("TMPDIR", self.folder.path());
        if (line.contains(" archive ") || line.contains(" --at ")) && !line.contains("--archive ") {
            command.args(["--archive", &self.folder.file("archive")]);
        }
        command.env("KVORUMCTL_ENDPOINTS", self.member.url()).env("TZ", "UTC0");
        command
    }

    fn run(&self, line: &str) -> Outcome {
        finish(self.command(line), "")
    }

    #[track_caller]
    fn output(&self, line: &str) -> String {
        self.run(line).check(0, &[]).output
    }

    fn spawn(&self, line: &str) -> Child {
        let mut command = self.command(line);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("the tool runs")
    }

    /// Restores a single member with these arguments, and starts it.
    fn restored(&self, arguments: &str, flags: &[&str]) -> (Member, Outcome) {
        let mut member = Member::prepare(&tools::kvorum(), flags);
        let cluster = format!("default={}", member.peer_url());
        let outcome = self.restore_for(&member, &cluster, arguments);
        member.restart().expect("the restored member must start");
        (member, outcome)
    }

    fn restore_for(&self, member: &Member, cluster: &str, arguments: &str) -> Outcome {
        let name = &member.name;
        let data = member.folder().file("data");
        let url = member.peer_url();
        let flags =
            format!("--name {name} --data-dir {data} --initial-advertise-peer-urls {url} --initial-cluster {cluster}");
        self.run(&format!("kvorumutl snapshot restore {arguments} {flags}")).check(0, &[])
    }

    /// What the tools have left in their folder.
    fn files(&self) -> Vec<String> {
        names_in(self.folder.path()).into_iter().filter(|name| name != "archive").collect()
    }
}

fn names_in(folder: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("an entry").file_name());
    let mut names: Vec<String> = entries.map(|name| name.into_string().expect("text")).collect();
    names.sort();
    names
}
