//! Kubernetes on the server under test: its API server runs on a cluster of three members while they are killed, moved,
//! compacted and defragmented. The Go program `tests/clients/kubernetes/cmd/apiserver` contains the API server and its
//! clients, and checks what they saw.
//!
//! `KVORUM_TEST_SERVER` selects the server: the same test passes on etcd 3.7.

mod api_server;
mod applied;
mod bitnami;
mod chart;
mod manifests;
mod node;
mod release;
mod restore_keys;
mod split;
mod upgrades;
mod values;

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use kvorum_api::etcdserverpb as pb;
use kvorum_testkit::process::{Cluster, Member, Program, QUICK_ELECTIONS};
use kvorum_testkit::wait::until;
use kvorum_testkit::{Folder, tools, usage};
use tonic::Status;

/// The first word of a line in which the Go program asks for a fault. It waits for any line as the answer.
const REQUEST: &str = "please ";

/// A process that is killed with the test.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

/// What the members used. It is printed for comparisons, and never checked.
#[derive(Default)]
struct Cost {
    cpu: Duration,
    peak_bytes: u64,
}

impl Cost {
    /// Adds a process that is about to end.
    fn add(&mut self, member: &Member) {
        self.cpu += usage::cpu_time(member.process_id()).expect("the member runs");
        self.peak_bytes = self.peak_bytes.max(usage::memory(member.process_id()).expect("the member runs").peak_bytes);
    }
}

#[tokio::test]
async fn api_server_keeps_its_guarantees_under_faults() {
    let _alone = crate::ONE_AT_A_TIME.lock().await;
    let server = tools::server_under_test();
    let Some(api_server) = tools::or_skip(tools::kubernetes_program("apiserver")) else { return };
    let server = Program::new("member", &server);
    let mut cluster = Cluster::bootstrap(&[&server; 3], &[QUICK_ELECTIONS]).await;
    let mut cost = Cost::default();
    run_api_server(&api_server, &mut cluster, &mut cost).await;
    cluster.members.iter().for_each(|member| cost.add(member));
    println!("CPU seconds of all members: {:.2}", cost.cpu.as_secs_f64());
    println!("peak MB of a member: {}", cost.peak_bytes / 1_000_000);
    // A lease without an event is left if the member was killed in between.
    until("all leases expire", async || {
        let leases = cluster.client(0).lease().lease_leases(pb::LeaseLeasesRequest {}).await?.into_inner().leases;
        if leases.is_empty() { Ok(()) } else { Err(Status::unavailable(format!("leases remain: {leases:?}"))) }
    })
    .await;
    cluster.agree().await;
}

/// Runs the Go program, and does what it asks for.
async fn run_api_server(program: &Path, cluster: &mut Cluster, cost: &mut Cost) {
    let folder = Folder::new();
    let log = std::fs::File::create(folder.path().join("log")).expect("a log file");
    let mut command = Command::new(program);
    command.arg("-endpoints").arg(cluster.urls().join(",")).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log);
    let mut process = Process(command.spawn().expect("the program starts"));
    let mut answers = process.0.stdin.take().expect("stdin was piped");
    let output = BufReader::new(process.0.stdout.take().expect("stdout was piped"));
    let mut killed = 0;
    for line in output.lines() {
        let line = line.expect("the program prints text");
        println!("{line}");
        if let Some(fault) = line.strip_prefix(REQUEST) {
            inject(fault, cluster, &mut killed, cost).await;
            writeln!(answers).expect("the program waits for an answer");
        }
    }
    let status = process.0.wait().expect("the program ends");
    assert!(status.success(), "{status}");
}

/// Injects a fault. `killed` is the member that was killed last.
async fn inject(fault: &str, cluster: &mut Cluster, killed: &mut usize, cost: &mut Cost) {
    match fault {
        "move the leader" => {
            until("leadership moves", async || {
                let leader = cluster.leader().await;
                let target_id = cluster.members[(leader + 1) % cluster.members.len()].id;
                cluster.client(leader).maintenance().move_leader(pb::MoveLeaderRequest { target_id }).await
            })
            .await;
        }
        "defragment" => {
            for index in 0..cluster.members.len() {
                until("a member is defragmented", async || {
                    cluster.client(index).maintenance().defragment(pb::DefragmentRequest {}).await
                })
                .await;
            }
        }
        "kill the leader" | "kill a follower" => {
            *killed = (cluster.leader().await + usize::from(fault == "kill a follower")) % cluster.members.len();
            cost.add(&cluster.members[*killed]);
            cluster.members[*killed].kill();
        }
        "start" => {
            cluster.members[*killed].restart().expect("a killed member starts again");
        }
        unknown => panic!("the program asks for an unknown fault: {unknown}"),
    }
}
