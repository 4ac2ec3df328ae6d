//! The files in `packaging/kubernetes`. The Go program `tests/clients/kubernetes/cmd/manifests` decodes them with the code of
//! Kubernetes and Prometheus, and prints how they start members. Here, these members run as processes: only addresses and
//! folders are replaced.

use std::path::Path;
use std::process::Command;

use kvorum_api::etcdserverpb as pb;
use kvorum_client::{Client, Config, Tls};
use kvorum_testkit::certificates::{Authority, CertificateSpec, write, write_pair};
use kvorum_testkit::http;
use kvorum_testkit::ports::free_url;
use kvorum_testkit::process::{Member, start_together};
use kvorum_testkit::wait::until;
use kvorum_testkit::{Folder, tools};
use serde_json::Value;
use tonic::Status;

/// Where the stateful set's pods find their certificate.
const POD_CERTIFICATES: &str = "/etc/kvorum/member";

/// What the Go program prints, or None if the test must be skipped.
fn manifests() -> Option<Value> {
    let program = tools::or_skip(tools::kubernetes_program("manifests"))?;
    let folder = tools::workspace_root().join("packaging/kubernetes");
    let printed = tools::run(Command::new(program).arg(folder)).expect("the manifests are valid");
    Some(serde_json::from_str(&printed).expect("the program prints JSON"))
}

fn texts(list: &Value) -> Vec<String> {
    let texts = list.as_array().expect("a list").iter();
    texts.map(|text| text.as_str().expect("a text").to_owned()).collect()
}

/// A member that is started like a pod, and the URL of its metrics and probes.
struct Pod {
    member: Member,
    metrics_url: String,
}

impl Pod {
    fn prepare(server: &Path, name: &str) -> Pod {
        // The flags only tell that the member's URLs begin with https.
        let mut member = Member::prepare(server, &["--cert-file=x", "--peer-cert-file=x"]);
        member.name = name.to_owned();
        Pod { member, metrics_url: free_url() }
    }

    /// Waits until both probes succeed. A member is not ready while a leader is elected.
    async fn wait_until_ready(&self) {
        until("the probes succeed", async || {
            let codes = ["/livez", "/readyz"].map(|path| http::get(&self.metrics_url, path).0);
            if codes == [200; 2] { Ok(()) } else { Err(Status::unavailable(format!("{codes:?}"))) }
        })
        .await;
    }
}

/// Replaces variables and addresses in the arguments of a pod, from first to last.
fn arguments(command: &Value, replacements: &[(String, String)]) -> Vec<String> {
    let replace = |argument: &String| {
        let replaced = replacements.iter().fold(argument.clone(), |text, (from, to)| text.replace(from, to));
        assert!(!replaced.contains("$("), "{replaced} has an unknown variable");
        replaced
    };
    texts(command).iter().skip(1).map(replace).collect()
}

/// The stateful set, with the certificates that cert-manager would issue.
struct StatefulSet {
    manifests: Value,
    certificates: Folder,
    pods: Vec<Pod>,
}

impl StatefulSet {
    /// Lets a pod start with this content of the ConfigMap.
    fn configure(&mut self, index: usize, members: &str, state: &str) {
        let mut replacements = vec![
            ("$(BOOTSTRAP_MEMBERS)".to_owned(), members.to_owned()),
            ("$(BOOTSTRAP_STATE)".to_owned(), state.to_owned()),
            ("$(POD_NAME)".to_owned(), self.pods[index].member.name.clone()),
            (POD_CERTIFICATES.to_owned(), self.certificates.path().display().to_string()),
            ("/var/lib/kvorum/data".to_owned(), self.pods[index].member.folder().file("data")),
            ("https://0.0.0.0:2379".to_owned(), self.pods[index].member.url().to_owned()),
            ("https://0.0.0.0:2380".to_owned(), self.pods[index].member.peer_url().to_owned()),
            ("http://0.0.0.0:2381".to_owned(), self.pods[index].metrics_url.clone()),
        ];
        for Pod { member, .. } in &self.pods {
            let host = format!("https://{}.members.kvorum.svc", member.name);
            replacements.push((format!("{host}:2379"), member.url().to_owned()));
            replacements.push((format!("{host}:2380"), member.peer_url().to_owned()));
        }
        let mut flags = arguments(&self.manifests["stateful_set"]["command"], &replacements);
        // Otherwise members could be added only after some seconds.
        flags.push("--strict-reconfig-check=false".to_owned());
        self.pods[index].member.set_flags(flags);
    }

    async fn client(&self, index: usize) -> Client {
        let file = |name| self.certificates.path().join(name);
        let tls = Tls::new().ca_file(file("ca.crt")).identity_files(file("client.crt"), file("client.key"));
        let config = Config::new([self.pods[index].member.url()]).tls(tls).expect("the certificates are valid");
        until("a member accepts clients with a certificate", async || {
            Client::connect_with(config.clone()).await.map_err(retry)
        })
        .await
    }
}

/// An authority, a member's certificate with these names, and a client's.
fn certificates(names: &Value) -> Folder {
    // A certificate's names are static, because other tests need no others.
    let mut names: Vec<&'static str> = texts(names).into_iter().map(|name| &*name.leak()).collect();
    names.push("127.0.0.1");
    let folder = Folder::new();
    let authority = Authority::new("authority");
    write(folder.path(), "ca.crt", authority.pem());
    let spec = |common_name, names| CertificateSpec { common_name, names, ..CertificateSpec::default() };
    let issued = authority.issue(spec("kvorum-member", names.leak()));
    for name in ["tls", "server", "peer"] {
        write_pair(folder.path(), name, &issued);
    }
    write_pair(folder.path(), "client", &authority.issue(spec("client", &[])));
    folder
}

#[tokio::test]
async fn the_stateful_set_forms_a_cluster_and_grows() {
    let server = tools::server_under_test();
    let Some(manifests) = manifests() else { return };
    let certificates = certificates(&manifests["dns_names"]);
    let pods = (0..3).map(|number| Pod::prepare(&server, &format!("kvorum-{number}"))).collect();
    let mut set = StatefulSet { manifests, certificates, pods };
    let bootstrap = set.manifests["stateful_set"]["environment"].clone();
    let bootstrap = |name: &str| bootstrap[name].as_str().expect("a value of the ConfigMap").to_owned();
    for index in 0..3 {
        set.configure(index, &bootstrap("BOOTSTRAP_MEMBERS"), &bootstrap("BOOTSTRAP_STATE"));
    }
    start_together(&mut set.pods.iter_mut().map(|pod| &mut pod.member).collect::<Vec<_>>()).expect("the pods start");
    let client = set.client(0).await;
    until("a put succeeds", async || client.put("a", "b").await.map_err(retry)).await;
    check_metrics(&set).await;
    for pod in &set.pods {
        pod.wait_until_ready().await;
    }

    // As docs/kubernetes.md says: add a learner, change the ConfigMap, scale, promote.
    let name = "kvorum-3";
    set.pods.push(Pod::prepare(&server, name));
    let client = set.client(1).await;
    let peer_url = set.pods[3].member.peer_url().to_owned();
    let added =
        until("a learner is added", async || client.cluster().add_learner([peer_url.as_str()]).await.map_err(retry))
            .await;
    let id = added.member.expect("the response names it").id;
    let members = format!("{},{name}=https://{name}.members.kvorum.svc:2380", bootstrap("BOOTSTRAP_MEMBERS"));
    set.configure(3, &members, "existing");
    set.pods[3].member.restart().expect("the new pod starts");
    until("the new member is promoted", async || client.cluster().promote(id).await.map_err(retry)).await;
    // The new member learns of its promotion later than the one that answered.
    let client = set.client(3).await;
    let read = until("the new member reads", async || client.get("a").await.map_err(retry)).await;
    assert_eq!(read.kvs.first().map(|kv| &kv.value[..]), Some(&b"b"[..]));
}

fn retry(error: kvorum_client::Error) -> Status {
    Status::unavailable(error.to_string())
}

/// Every metric that an alert needs exists, some only once there was an alarm.
async fn check_metrics(set: &StatefulSet) {
    let client = set.client(0).await;
    let maintenance = client.maintenance();
    let status = until("the member has a status", async || maintenance.status().await.map_err(retry)).await;
    let id = status.header.expect("a header").member_id;
    until("an alarm is raised", async || maintenance.raise_alarm(id, pb::AlarmType::Nospace).await.map_err(retry))
        .await;
    let (_, page) = http::get(&set.pods[0].metrics_url, "/metrics");
    let alarm = pb::AlarmMember { member_id: id, alarm: pb::AlarmType::Nospace.into() };
    until("the alarm is disarmed", async || maintenance.disarm(alarm).await.map_err(retry)).await;
    for metric in texts(&set.manifests["metrics"]) {
        let exists = |line: &str| line.strip_prefix(&metric).is_some_and(|rest| rest.starts_with(['{', ' ']));
        assert!(page.lines().any(exists), "an alert needs {metric}, which does not exist");
    }
}

#[tokio::test]
async fn the_static_pod_of_kubeadm_starts() {
    let server = tools::server_under_test();
    let Some(manifests) = manifests() else { return };
    let certificates = certificates(&manifests["dns_names"]);
    let mut pod = Pod::prepare(&server, "node");
    let replacements = [
        ("NODE_NAME", pod.member.name.clone()),
        ("https://127.0.0.1:2379", free_url().replace("http:", "https:")),
        ("https://NODE_ADDRESS:2379", pod.member.url().to_owned()),
        ("https://NODE_ADDRESS:2380", pod.member.peer_url().to_owned()),
        ("http://127.0.0.1:2381", pod.metrics_url.clone()),
        ("/var/lib/etcd", pod.member.folder().file("data")),
        ("/etc/kubernetes/pki/etcd", certificates.path().display().to_string()),
    ];
    let replacements = replacements.map(|(from, to)| (from.to_owned(), to));
    pod.member.set_flags(arguments(&manifests["static_pod"]["command"], &replacements));
    pod.member.restart().expect("the pod starts");
    pod.wait_until_ready().await;
}
