//! The move from Bitnami's etcd chart that docs/kubernetes.md describes. etcd runs with the names, URLs and folders
//! that this chart gives it as the dependency `etcd` of the release `db`.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use kvorum_testkit::certificates::write;
use kvorum_testkit::wait::until;
use kvorum_testkit::{command, tools};

use super::Process;
use super::manifests::{self, replaced};
use super::node::Names;
use super::release::{Release, block_of_manual, parent_chart};

const NAMES: Names = Names { set: "db-etcd", domain: "db-etcd-headless.default.svc.cluster.local" };

fn start_etcd(release: &Release, etcd: &Path, number: usize) -> Process {
    let url = |number: usize, port: u16| format!("http://db-etcd-{number}.{}:{port}", NAMES.domain);
    let pod = format!("db-etcd-{number}");
    let members: Vec<String> = (0..3).map(|number| format!("db-etcd-{number}={}", url(number, 2380))).collect();
    let volume = release.node.volume(&format!("data-{pod}"));
    let variables = [
        ("ETCD_NAME", pod.clone()),
        ("ETCD_DATA_DIR", volume.join("data").display().to_string()),
        ("ETCD_ADVERTISE_CLIENT_URLS", url(number, 2379)),
        ("ETCD_LISTEN_CLIENT_URLS", "http://0.0.0.0:2379".to_owned()),
        ("ETCD_INITIAL_ADVERTISE_PEER_URLS", url(number, 2380)),
        ("ETCD_LISTEN_PEER_URLS", "http://0.0.0.0:2380".to_owned()),
        ("ETCD_INITIAL_CLUSTER_TOKEN", "etcd-cluster-k8s".to_owned()),
        ("ETCD_INITIAL_CLUSTER", members.join(",")),
    ];
    let addresses = release.node.addresses(&pod);
    let mut command = Command::new(etcd);
    command.env_clear().envs(variables.map(|(name, value)| (name, replaced(&value, &addresses))));
    let log = fs::File::create(volume.join("etcd.log")).expect("a log file");
    Process(command.stdout(Stdio::null()).stderr(log).spawn().expect("etcd starts"))
}

#[tokio::test]
async fn the_members_continue_on_the_claims_of_bitnamis_chart() {
    let _alone = crate::ONE_AT_A_TIME.lock().await;
    let Some(etcd) = tools::or_skip(tools::previous_etcd()) else { return };
    let Some(mut release) = Release::with_names(NAMES).await else { return };
    let members: Vec<Process> = (0..3).map(|number| start_etcd(&release, &etcd, number)).collect();
    let ask_etcd = |line: &str| {
        let mut tool = command::kvorumctl();
        tool.arg(format!("--endpoints=127.0.0.1:{}", release.node.client_port(0))).args(line.split(' '));
        command::finish(tool, "").check(0, &[]).output
    };
    ask_etcd("put greeting hello");
    let before = until("all members of etcd have started", async || {
        let list = ask_etcd("member list");
        if list.matches(", started, ").count() == 3 { Ok(list) } else { Err(list) }
    })
    .await;
    ask_etcd("auth enable --add-root --user=root:secret");
    drop(members);

    for number in 0..3 {
        release.create_claim(&format!("data-db-etcd-{number}"));
    }
    release.kubectl("label pvc --all app.kubernetes.io/name=etcd app.kubernetes.io/component=etcd");
    release.kubectl("create secret generic db-root --from-literal=password=secret");

    release.chart = parent_chart(release.folder(), &manifests::folder(), &["etcd"]);
    write(&release.chart, "values.yaml", block_of_manual("yaml", "bitnamiAddresses"));
    release.check_refused("etcd.bitnamiAddresses=false", "is from Bitnami's chart");
    assert_eq!(release.set("etcd.members=3").await, before);
    assert_eq!(release.get("statefulset/db-etcd")["spec"]["serviceName"], "db-etcd-headless");
    for pod in ["db-etcd-0", "db-etcd-1", "db-etcd-2"] {
        release.check_key(pod);
    }

    release.lose_volume("db-etcd-1");
    assert_ne!(release.members().await, before);
    release.check_key("db-etcd-1");
    assert_eq!(release.node.restarts, 0);
}
