//! Events and leases of Kubernetes in a second cluster, as docs/size.md advises.

use kvorum_testkit::certificates::write;
use kvorum_testkit::client::whole_range;
use kvorum_testkit::process::Member;
use kvorum_testkit::tools;

use super::api_server::{Kubernetes, wait_for};

const OBJECTS: &str = "---
{apiVersion: v1, kind: ConfigMap, metadata: {name: probe}}
---
{apiVersion: v1, kind: Event, metadata: {name: probe}, involvedObject: {kind: ConfigMap, name: probe, namespace: shop}}
---
{apiVersion: coordination.k8s.io/v1, kind: Lease, metadata: {name: probe}}
";

async fn probes(member: &Member) -> Vec<String> {
    let all = member.client().kv().range(whole_range()).await.expect("it is read").into_inner();
    let keys = all.kvs.iter().map(|kv| String::from_utf8_lossy(&kv.key).into_owned());
    keys.filter(|key| key.ends_with("/probe")).collect()
}

#[tokio::test]
async fn events_and_leases_go_to_a_second_cluster() {
    let _alone = crate::ONE_AT_A_TIME.lock().await;
    let Some(api_server) = tools::or_skip(tools::program("kube-apiserver")) else { return };
    let Some(kubectl) = tools::or_skip(tools::program("kubectl")) else { return };
    let [first, second] = [(); 2].map(|()| Member::start(&tools::kvorum(), &[]).expect("the member starts"));
    let manual = std::fs::read_to_string(tools::workspace_root().join("docs/size.md")).expect("the page exists");
    let flag = manual.lines().find(|line| line.starts_with("--etcd-servers-overrides=")).expect("it has the flag");
    let flag = flag.replace("https://second:2379", second.url());
    let kubernetes = Kubernetes::start(api_server, kubectl, &first, &[&flag]);
    wait_for("the API server is ready", || kubernetes.try_kubectl("get --raw /readyz")).await;

    write(kubernetes.folder.path(), "objects.yaml", OBJECTS);
    kubernetes.kubectl("create namespace shop");
    kubernetes.kubectl("create -n shop -f objects.yaml --validate=false");
    assert_eq!(probes(&first).await, ["/registry/configmaps/shop/probe"]);
    assert_eq!(probes(&second).await, ["/registry/events/shop/probe", "/registry/leases/shop/probe"]);
    assert_eq!(kubernetes.kubectl("get configmaps,events,leases -n shop -o name").matches("/probe").count(), 3);
}
