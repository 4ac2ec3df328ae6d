//! Keys come back from the archive or from a snapshot, under a running `kube-apiserver`.

use kvorum_testkit::certificates::write;
use kvorum_testkit::command;
use kvorum_testkit::process::Member;
use kvorum_testkit::{Folder, tools};

use super::api_server::{Kubernetes, wait_for};

const OBJECTS: &str = "---
{apiVersion: v1, kind: ConfigMap, metadata: {name: settings}, data: {color: blue}}
---
{apiVersion: v1, kind: Secret, metadata: {name: password}, stringData: {value: swordfish}}
---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: web}, spec: {replicas: 3, selector: {matchLabels: {app: web}},
  template: {metadata: {labels: {app: web}}, spec: {containers: [{name: web, image: web}]}}}}
";

const KINDS: &str = "configmaps,secrets,deployments";

/// The namespace `shop` and its objects, without their resource versions.
fn shop(kubernetes: &Kubernetes) -> Vec<String> {
    let text =
        kubernetes.kubectl("get namespace shop -o yaml") + &kubernetes.kubectl(&format!("get {KINDS} -n shop -o yaml"));
    text.lines().filter(|line| !line.contains("resourceVersion:")).map(str::to_owned).collect()
}

#[tokio::test]
async fn a_deleted_namespace_comes_back_from_the_archive() {
    let _alone = crate::ONE_AT_A_TIME.lock().await;
    let Some(api_server) = tools::or_skip(tools::program("kube-apiserver")) else { return };
    let Some(kubectl) = tools::or_skip(tools::program("kubectl")) else { return };
    let folder = Folder::new();
    let archive = format!("--archive={}", folder.file("archive"));
    let member = Member::start(&tools::kvorum(), &[&archive]).expect("the member starts");
    let kubernetes = Kubernetes::start(api_server, kubectl, &member, &[]);
    wait_for("the API server is ready", || kubernetes.try_kubectl("get --raw /readyz")).await;

    write(kubernetes.folder.path(), "objects.yaml", OBJECTS);
    for namespace in ["shop", "shop-test"] {
        kubernetes.kubectl(&format!("create namespace {namespace}"));
        kubernetes.kubectl(&format!("create -n {namespace} -f objects.yaml --validate=false"));
    }
    let before = shop(&kubernetes);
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

    assert_eq!(shop(&kubernetes), before);
    assert_eq!(kubernetes.kubectl(&format!("get {KINDS} -n shop-test -o name")), "");
    // The API server's cache has them too, and they can be changed.
    let cached = "get --raw /apis/apps/v1/namespaces/shop/deployments?resourceVersion=0";
    assert_eq!(kubernetes.kubectl("scale -n shop deployment web --replicas=4"), "deployment.apps/web scaled\n");
    wait_for("the cache has the restored keys", || {
        kubernetes.try_kubectl(cached)?.find("\"replicas\":4").ok_or("the cache is behind".to_owned())
    })
    .await;
}

#[tokio::test]
async fn the_api_server_follows_a_restore_that_raises_the_revision() {
    let _alone = crate::ONE_AT_A_TIME.lock().await;
    let Some(api_server) = tools::or_skip(tools::program("kube-apiserver")) else { return };
    let Some(kubectl) = tools::or_skip(tools::program("kubectl")) else { return };
    let mut member = Member::start(&tools::kvorum(), &[]).expect("the member starts");
    let kubernetes = Kubernetes::start(api_server, kubectl, &member, &[]);
    wait_for("the API server is ready", || kubernetes.try_kubectl("get --raw /readyz")).await;

    let [snapshot, data] = ["snapshot", "data"].map(|name| member.folder().file(name));
    kubernetes.kubectl("create namespace saved");
    tools::run(command::kvorumctl().args(["--endpoints", member.url(), "snapshot", "save", &snapshot])).expect("saved");
    kubernetes.kubectl("create namespace undone");

    member.kill();
    std::fs::remove_dir_all(&data).expect("it exists");
    let mut restore = command::kvorumutl();
    restore.args([
        "snapshot",
        "restore",
        &snapshot,
        "--data-dir",
        &data,
        "--bump-revision=1000000",
        "--mark-compacted",
    ]);
    restore.args(["--initial-advertise-peer-urls", member.peer_url()]);
    tools::run(restore.arg(format!("--initial-cluster=default={}", member.peer_url()))).expect("restored");
    member.restart().expect("the restored member starts");

    kubernetes.kubectl("create namespace later");
    wait_for("the cache has the restored and the later keys", || {
        let cached = kubernetes.try_kubectl("get --raw /api/v1/namespaces?resourceVersion=0")?;
        let found = ["saved", "undone", "later"].map(|name| cached.contains(name));
        if found == [true, false, true] { Ok(()) } else { Err(cached) }
    })
    .await;
}
