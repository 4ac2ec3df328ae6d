//! A deleted namespace comes back from the archive, under a running `kube-apiserver`.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use kvorum_testkit::certificates::{Authority, CertificateSpec, write, write_pair};
use kvorum_testkit::command;
use kvorum_testkit::ports::free_port;
use kvorum_testkit::process::Member;
use kvorum_testkit::wait::{POLL_INTERVAL, until};
use kvorum_testkit::{Folder, tools};

use super::Process;

const OBJECTS: &str = "---
{apiVersion: v1, kind: ConfigMap, metadata: {name: settings}, data: {color: blue}}
---
{apiVersion: v1, kind: Secret, metadata: {name: password}, stringData: {value: swordfish}}
---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: web}, spec: {replicas: 3, selector: {matchLabels: {app: web}},
  template: {metadata: {labels: {app: web}}, spec: {containers: [{name: web, image: web}]}}}}
";

const KINDS: &str = "configmaps,secrets,deployments";

/// An API server on the loopback interface, without controllers.
struct Kubernetes {
    _server: Process,
    kubectl: PathBuf,
    port: u16,
    folder: Folder,
}

impl Kubernetes {
    fn start(api_server: PathBuf, kubectl: PathBuf, member: &Member) -> Kubernetes {
        let folder = Folder::new();
        let port = free_port();
        let authority = Authority::new("kubernetes");
        let issued = authority.issue(CertificateSpec { names: &["127.0.0.1"], ..CertificateSpec::default() });
        let (certificate, key) = write_pair(folder.path(), "server", &issued);
        write(folder.path(), "ca.pem", authority.pem());
        write(folder.path(), "tokens", "admin-token,admin,1,system:masters\n");
        let log = fs::File::create(folder.file("log")).expect("a log file");
        let mut command = Command::new(api_server);
        command.current_dir(folder.path()).env_clear().stderr(log);
        command.args([format!("--etcd-servers={}", member.url()), format!("--secure-port={port}")]);
        command.args(["--bind-address=127.0.0.1", "--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none"]);
        command.args([
            "--token-auth-file=tokens",
            "--service-account-issuer=test",
            "--service-cluster-ip-range=10.0.0.0/24",
        ]);
        command.arg("--tls-cert-file").arg(&certificate).arg("--tls-private-key-file").arg(&key);
        command.arg("--service-account-key-file").arg(&certificate).arg("--service-account-signing-key-file").arg(&key);
        Kubernetes { _server: Process(command.spawn().expect("the API server starts")), kubectl, port, folder }
    }

    fn try_kubectl(&self, arguments: &str) -> Result<String, String> {
        let mut command = Command::new(&self.kubectl);
        command.current_dir(self.folder.path()).env_clear().env("HOME", self.folder.path());
        command.args([&format!("--server=https://127.0.0.1:{}", self.port), "--certificate-authority=ca.pem"]);
        tools::run(command.arg("--token=admin-token").args(arguments.split(' ')))
    }

    fn kubectl(&self, arguments: &str) -> String {
        self.try_kubectl(arguments).unwrap_or_else(|error| panic!("{error}"))
    }

    /// The namespace `shop` and its objects, without their resource versions.
    fn shop(&self) -> Vec<String> {
        let text = self.kubectl("get namespace shop -o yaml") + &self.kubectl(&format!("get {KINDS} -n shop -o yaml"));
        text.lines().filter(|line| !line.contains("resourceVersion:")).map(str::to_owned).collect()
    }
}

#[tokio::test]
async fn a_deleted_namespace_comes_back_from_the_archive() {
    let _alone = crate::ONE_AT_A_TIME.lock().await;
    let Some(api_server) = tools::or_skip(tools::program("kube-apiserver")) else { return };
    let Some(kubectl) = tools::or_skip(tools::program("kubectl")) else { return };
    let folder = Folder::new();
    let archive = format!("--archive={}", folder.file("archive"));
    let member = Member::start(&tools::kvorum(), &[&archive]).expect("the member starts");
    let kubernetes = Kubernetes::start(api_server, kubectl, &member);
    wait_for("the API server is ready", || kubernetes.try_kubectl("get --raw /readyz")).await;

    write(kubernetes.folder.path(), "objects.yaml", OBJECTS);
    for namespace in ["shop", "shop-test"] {
        kubernetes.kubectl(&format!("create namespace {namespace}"));
        kubernetes.kubectl(&format!("create -n {namespace} -f objects.yaml --validate=false"));
    }
    let before = kubernetes.shop();
    assert!(before.iter().any(|line| line.trim() == "color: blue"), "{before:?}");
    let at = format!("--at={}", member.client().status().await.header.expect("a header").revision);

    // What the controller of namespaces would do.
    kubernetes.kubectl("delete namespace shop --wait=false");
    for namespace in ["shop", "shop-test"] {
        kubernetes.kubectl(&format!("delete {KINDS} --all -n {namespace}"));
    }
    let finalized = kubernetes.kubectl("get namespace shop -o json").replace("\"kubernetes\"\n", "");
    write(kubernetes.folder.path(), "finalized.json", finalized);
    kubernetes.kubectl("replace --raw /api/v1/namespaces/shop/finalize -f finalized.json");
    assert!(kubernetes.try_kubectl("get namespace shop").is_err_and(|error| error.contains("NotFound")));
    assert_eq!(kubernetes.kubectl(&format!("get {KINDS} -n shop -o name")), "");

    let restore = |arguments: &[&str]| {
        let mut command = command::kvorumctl();
        command.args(["--endpoints", member.url(), "--command-timeout=5m", "archive", "restore-keys"]);
        tools::run(command.args([&archive, &at]).args(arguments))
    };
    wait_for("the archive has the keys", || restore(&["--dry-run", "/registry/"])).await;
    let prefixes = KINDS.split(',').map(|kind| format!("/registry/{kind}/shop/"));
    restore(&["--yes", "--exact", "/registry/namespaces/shop"]).expect("the namespace is restored");
    prefixes.for_each(|prefix| drop(restore(&["--yes", &prefix]).expect("the objects are restored")));

    assert_eq!(kubernetes.shop(), before);
    assert_eq!(kubernetes.kubectl(&format!("get {KINDS} -n shop-test -o name")), "");
    // The API server's cache has them too, and they can be changed.
    let cached = "get --raw /apis/apps/v1/namespaces/shop/deployments?resourceVersion=0";
    assert_eq!(kubernetes.kubectl("scale -n shop deployment web --replicas=4"), "deployment.apps/web scaled\n");
    wait_for("the cache has the restored keys", || {
        kubernetes.try_kubectl(cached)?.find("\"replicas\":4").ok_or("the cache is behind".to_owned())
    })
    .await;
}

/// Repeats a command until it succeeds.
async fn wait_for<T>(what: &str, command: impl Fn() -> Result<T, String>) {
    until(what, async || {
        // Each attempt starts a large program.
        tokio::time::sleep(50 * POLL_INTERVAL).await;
        command()
    })
    .await;
}
