//! Work that takes long in a large store, which a stalled disk stands for: it shows its progress, and a lack of
//! progress causes a warning.

use std::fs::File;
use std::io::Write;
use std::net::{Shutdown, TcpStream};
use std::process::{Child, Command, Stdio};

use kvorum_testkit::ports::free_address;
use kvorum_testkit::process::{Member, Signal};
use kvorum_testkit::slow_disk::ALL_FILES;
use kvorum_testkit::wait::until_value;
use kvorum_testkit::{Folder, command, http};

use super::recovery::{SHORT_LOG, write_through_purges};
use super::*;

/// A start syncs it after it has read the database.
const BACKEND_FOLDER: &str = "/member/backend";

/// Waits until `why` says these words.
async fn wait_for_why(url: &str, words: &str) {
    until(&format!("`why` says {words:?}"), async || {
        let mut why = command::kvorumctl_with_default_timeouts();
        why.args(["--endpoints", url, "why", "-w", "json"]);
        let said = command::finish_in_background(why).await.output;
        if said.contains(words) { Ok(()) } else { Err(said) }
    })
    .await;
}

fn ask_for_version(url: &str) -> TcpStream {
    let mut client = TcpStream::connect(url.trim_start_matches("http://")).expect("the port is open");
    client.write_all(b"GET /version HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").expect("it is sent");
    client
}

fn assert_answered(client: TcpStream) {
    let answer = std::io::read_to_string(client).expect("it is answered");
    assert!(answer.contains("etcdserver"), "{answer}");
}

#[tokio::test]
async fn a_database_arrives_compressed_and_is_stored_once() {
    let Some(Stage { cluster, disks, .. }) = &mut Stage::start(3, SHORT_LOG).await else { return };
    cluster.members[OTHER_FOLLOWER].kill();
    cluster.client(LEADER).put("large", "v".repeat(1_000_000)).await;
    write_through_purges(cluster).await;
    disks[OTHER_FOLLOWER].stall(NEW_DATABASES);
    cluster.members[OTHER_FOLLOWER].launch().expect("the member starts");
    eventually(|| disks[OTHER_FOLLOWER].has_stalled_sync()).await;
    let receiver = &cluster.members[OTHER_FOLLOWER];
    let files = std::fs::read_dir(receiver.folder().join("data/member/snap")).expect("the folder exists");
    let names: Vec<_> = files.map(|file| file.expect("it is readable").file_name()).collect();
    assert!(names.iter().all(|name| name.to_string_lossy().ends_with(".snap")), "{names:?}");
    wait_for_why(cluster.members[LEADER].url(), "member-3 has been receiving the leader's database for").await;
    disks[OTHER_FOLLOWER].resume();
    wait_for_write(&cluster.client(OTHER_FOLLOWER)).await;
    cluster.agree().await;
    let series = format!("etcd_network_peer_received_bytes_total{{From=\"{:x}\"}}", cluster.members[LEADER].id);
    let received = http::metric(receiver.url(), &series).expect("the metric exists");
    assert!(received < 500_000.0, "{received} bytes");
}

#[tokio::test]
async fn a_member_that_starts_is_alive_says_so_and_keeps_its_clients_waiting() {
    let metrics = format!("http://{}", free_address());
    let mut member = Member::prepare(&tools::server_under_test(), &[&format!("--listen-metrics-urls={metrics}")]);
    let Some(disk) = tools::or_skip(SlowDisk::new()) else { return };
    member.set_disk(&disk);
    member.restart().expect("the member starts");
    member.stop();
    disk.stall(BACKEND_FOLDER);
    member.launch().expect("the member starts");
    eventually(|| disk.has_stalled_sync()).await;
    let early = ask_for_version(member.url());
    wait_for_why(member.url(), "it is starting, and has been reading its database for").await;
    assert_eq!(http::get(&metrics, "/livez"), (200, "ok\n".to_owned()));
    let mut probe = TcpStream::connect(metrics.trim_start_matches("http://")).expect("the port is open");
    probe.write_all(b"GET /livez HTTP/1.0\r\n\r\n").and_then(|()| probe.shutdown(Shutdown::Write)).expect("it is sent");
    assert!(std::io::read_to_string(probe).expect("it is answered").ends_with("ok\n"));
    disk.resume();
    assert_answered(early);
}

#[tokio::test]
async fn more_clients_than_a_start_accepts_are_all_answered_afterwards() {
    let Some(Stage { cluster, disks, .. }) = &mut Stage::start(1, &[]).await else { return };
    let member = &mut cluster.members[LEADER];
    member.kill();
    disks[LEADER].stall(BACKEND_FOLDER);
    member.launch().expect("the member starts");
    wait_for_why(member.url(), "it is starting").await;
    let clients: Vec<TcpStream> = (0..300).map(|_| ask_for_version(member.url())).collect();
    disks[LEADER].resume();
    clients.into_iter().for_each(assert_answered);
}

#[tokio::test]
async fn the_others_name_a_member_that_starts() {
    let Some(Stage { cluster, disks, .. }) = &mut Stage::start(3, &[]).await else { return };
    cluster.members[FOLLOWER].kill();
    disks[FOLLOWER].stall(ALL_FILES);
    cluster.members[FOLLOWER].launch().expect("the member starts");
    wait_for_why(cluster.members[LEADER].url(), "member-2 does not answer (it is starting").await;
}

#[tokio::test]
async fn a_defragmentation_may_outlast_the_timeout_of_short_commands() {
    let Some(Stage { cluster, disks, .. }) = &Stage::start(1, &[]).await else { return };
    disks[LEADER].stall(NEW_DATABASES);
    let mut defragment = command::kvorumctl_with_default_timeouts();
    defragment.args(["--endpoints", cluster.members[LEADER].url(), "--dial-timeout=1m", "defrag"]);
    let resume = async {
        eventually(|| disks[LEADER].has_stalled_sync()).await;
        tokio::time::sleep(Duration::from_millis(5_500)).await;
        disks[LEADER].resume();
    };
    tokio::join!(command::finish_in_background(defragment), resume).0.check(0, &["Finished defragmenting"]);
}

fn long_command(url: &str, arguments: &[&str]) -> Command {
    let mut command = command::kvorumctl_with_default_timeouts();
    command.args(["--endpoints", url, "--dial-timeout=1m"]).args(arguments);
    command
}

/// A long command that runs, and writes its standard error to a file.
struct LongCommand {
    child: Child,
    folder: Folder,
}

impl LongCommand {
    fn start(url: &str, arguments: &[&str]) -> Self {
        let folder = Folder::new();
        let errors = File::create(folder.join("errors")).expect("the folder is writable");
        let child = long_command(url, arguments).current_dir(&folder).stdout(Stdio::null()).stderr(errors).spawn();
        Self { child: child.expect("the tool starts"), folder }
    }

    fn errors(&self) -> String {
        std::fs::read_to_string(self.folder.join("errors")).expect("the file exists")
    }

    async fn until_warning(&self, text: &str) {
        until_value(&format!("the command says {text:?}"), || self.errors(), |errors| errors.contains(text)).await;
    }

    async fn until_success(mut self) {
        let ended = async || self.child.try_wait().expect("a child can be awaited").ok_or("it runs");
        let status = until("the command ends", ended).await;
        assert!(status.success(), "{status}: {}", self.errors());
    }
}

#[tokio::test]
async fn long_commands_warn_of_a_hung_disk_and_outlast_it() {
    let Some(Stage { cluster, disks, .. }) = &Stage::start(1, &[]).await else { return };
    // The first database, and the one that a defragmentation builds.
    disks[LEADER].stall(BACKEND_FOLDER);
    cluster.client(LEADER).put("key", "1").await;
    let lines: [&[&str]; 3] = [&["defrag"], &["compaction", "--physical", "2"], &["snapshot", "save", "saved.db"]];
    let commands = lines.map(|line| LongCommand::start(cluster.members[LEADER].url(), line));
    for command in &commands {
        command.until_warning("has made no progress for 30 s").await;
    }

    disks[LEADER].resume();
    for command in commands {
        command.until_success().await;
    }
}

#[tokio::test]
async fn a_long_command_without_pings_warns_of_a_frozen_member_and_outlasts_it() {
    let Some(Stage { cluster, disks, .. }) = &mut Stage::start(1, &[]).await else { return };
    disks[LEADER].stall(NEW_DATABASES);
    let command = LongCommand::start(cluster.members[LEADER].url(), &["defrag", "--keepalive-time=0"]);
    eventually(|| disks[LEADER].has_stalled_sync()).await;
    cluster.members[LEADER].signal(Signal::STOP);
    command.until_warning("has not answered for 30 s").await;

    cluster.members[LEADER].signal(Signal::CONT);
    disks[LEADER].resume();
    command.until_success().await;
}

#[tokio::test]
async fn a_compaction_that_advances_causes_no_warning() {
    // Each step removes one revision, and is followed by a pause of a second.
    let flags = ["--compaction-batch-limit=8", "--compaction-sleep-interval=8s"];
    let Some(Stage { cluster, .. }) = &Stage::start(1, &flags).await else { return };
    for _ in 0..40 {
        cluster.client(LEADER).put("key", "1").await;
    }
    let began = std::time::Instant::now();
    let compaction = long_command(cluster.members[LEADER].url(), &["compaction", "--physical", "41"]);
    let outcome = in_time("the command ends", command::finish_in_background(compaction)).await;
    assert_eq!(outcome.check(0, &["compacted"]).errors, "");
    assert!(began.elapsed() > Duration::from_secs(35), "the compaction was too fast to test the limit");
}
