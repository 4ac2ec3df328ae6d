//! The Helm chart, installed and upgraded by `helm` on a real API server. No kubelet runs it: [`Node`] does.

use std::fs;
use std::path::PathBuf;
use std::process::Stdio;

use kvorum_testkit::certificates::write;
use kvorum_testkit::process::Member;
use kvorum_testkit::wait::{POLL_INTERVAL, until};
use kvorum_testkit::{command, tools};

use super::Process;
use super::api_server::{Kubernetes, wait_for};
use super::manifests;
use super::node::Node;

struct Release {
    node: Node,
    helm: PathBuf,
    _database: Member,
}

impl Release {
    /// None if the test must be skipped.
    async fn prepare() -> Option<Release> {
        let api_server = tools::or_skip(tools::program("kube-apiserver"))?;
        let kubectl = tools::or_skip(tools::program("kubectl"))?;
        let helm = tools::or_skip(tools::program("helm"))?;
        let database = Member::start(&tools::kvorum(), &[]).expect("the member starts");
        // No controller would let a claim go.
        let flags = ["--disable-admission-plugins=StorageObjectInUseProtection"];
        let kubernetes = Kubernetes::start(api_server, kubectl, &database, &flags);
        wait_for("the API server is ready", || kubernetes.try_kubectl("get --raw /readyz")).await;
        wait_for("its namespace exists", || kubernetes.try_kubectl("get namespace default")).await;
        Some(Release { node: Node::new(kubernetes), helm, _database: database })
    }

    /// Repeats a check while the pods run.
    async fn until<T>(&mut self, what: &str, mut check: impl FnMut(&Node) -> Result<T, String>) -> T {
        until(what, async || {
            // Each attempt starts a large program.
            tokio::time::sleep(50 * POLL_INTERVAL).await;
            self.node.reconcile();
            check(&self.node)
        })
        .await
    }

    /// Installs the release, or changes these values. The error is what Helm printed.
    async fn try_set(&mut self, values: &str) -> Result<(), String> {
        let kubernetes = &self.node.kubernetes;
        let mut helm = kubernetes.client(&self.helm, "upgrade --install --reuse-values --set=image=kvorum db");
        let errors = kubernetes.folder.join("helm.log");
        helm.arg(manifests::folder()).arg(format!("--set={values}"));
        helm.stdout(Stdio::null()).stderr(fs::File::create(&errors).expect("a log file"));
        let mut helm = Process(helm.spawn().expect("helm starts"));
        let status = self.until("helm ends", |_| helm.0.try_wait().expect("a child").ok_or("it runs".to_owned())).await;
        if status.success() { Ok(()) } else { Err(fs::read_to_string(errors).expect("the log exists")) }
    }

    /// Returns the member list, once all members are ready.
    async fn set(&mut self, values: &str) -> String {
        self.try_set(values).await.unwrap_or_else(|error| panic!("{error}"));
        self.members().await
    }

    async fn members(&mut self) -> String {
        self.until("the pods are ready", Node::check_probes).await;
        let list = self.node.exec("db-0", "kvorumctl member list").check(0, &[]).output;
        let replicas = &self.node.object("StatefulSet", "db")["spec"]["replicas"];
        assert!(*replicas == list.lines().count() && list.lines().all(|line| line.ends_with(", false")), "{list}");
        list
    }

    fn lose_volume(&mut self, pod: &str) {
        self.node.kill(pod);
        fs::remove_dir_all(self.node.volume(&format!("data-{pod}"))).expect("the volume exists");
    }

    fn check_key(&self, pod: &str) {
        self.node.exec(pod, "kvorumctl get greeting --consistency=l").check(0, &["hello"]);
    }

    fn create_claim(&self, name: &str) {
        let spec = "{accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}";
        let claim =
            format!("---\n{{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {{name: {name}}}, spec: {spec}}}");
        write(self.node.kubernetes.folder.path(), "claim.yaml", claim);
        self.node.kubernetes.kubectl("create -f claim.yaml");
    }

    fn report_ready(&self, count: usize) {
        let status = serde_json::json!({"status": {"replicas": count, "readyReplicas": count}});
        self.node
            .kubernetes
            .kubectl(&format!("patch statefulset db --subresource=status --type=merge --patch={status}"));
    }

    fn founders(&self) -> &str {
        self.node.object("ConfigMap", "db")["data"]["founders"].as_str().expect("the key exists")
    }
}

fn id_of<'a>(list: &'a str, name: &str) -> &'a str {
    let line = list.lines().find(|line| line.contains(&format!(", {name}, ")));
    line.and_then(|line| line.split(',').next()).expect("the member is listed")
}

#[tokio::test]
async fn three_members_with_tls_start_lose_a_volume_grow_and_shrink() {
    let _alone = crate::ONE_AT_A_TIME.lock().await;
    let Some(mut release) = Release::prepare().await else { return };
    release.node.kubernetes.kubectl("create secret generic root --from-literal=password=secret");
    let first = release.set("auth.enabled=true,auth.rootPasswordSecret=root").await;
    release.node.exec("db-0", "kvorumctl --user=root:secret put greeting hello").check(0, &[]);

    // While the founders are still named.
    release.lose_volume("db-0");
    let second = release.members().await;
    assert_ne!(id_of(&first, "db-0"), id_of(&second, "db-0"));
    release.check_key("db-0");

    let process_id = release.node.process_id("db-1");
    release.set("members=5,tls.users={app}").await;
    release.check_key("db-4");
    assert_eq!(release.founders(), "");
    let app = release.node.secret("db-user-app").display().to_string();
    let as_app = format!("kvorumctl --cert={app}/tls.crt --key={app}/tls.key get greeting");
    release.node.exec("db-4", &as_app).check(1, &["permission denied"]);

    assert_eq!(release.set("members=3").await, second);
    assert_eq!(release.node.process_id("db-1"), process_id, "a change of size restarts no member");

    release.create_claim("data-db-3");
    for (values, refusal) in
        [("members=5", "data-db-3 is that of a removed member"), ("tls.enabled=false", "cannot be changed")]
    {
        let error = release.try_set(values).await.expect_err(values);
        assert!(error.contains(refusal), "{error}");
    }
    release.report_ready(2);
    let error = release.try_set("extraFlags={--log-level=warn}").await.expect_err("one member is down");
    assert!(error.contains("a restart would cost the quorum"), "{error}");
    release.report_ready(3);
    assert_eq!(release.set("extraFlags={--log-level=warn}").await, second);
    assert_ne!(release.node.process_id("db-1"), process_id);
    release.check_key("db-1");
}

#[tokio::test]
async fn one_member_with_a_password_is_restored_grows_and_shrinks() {
    let _alone = crate::ONE_AT_A_TIME.lock().await;
    let Some(mut release) = Release::prepare().await else { return };
    release.node.kubernetes.kubectl("create secret generic root --from-literal=password=se:cret");
    let values = "tls.enabled=false,auth.enabled=true,auth.rootPasswordSecret=root,archive.claim=backups";
    release.set(&format!("members=1,{values}")).await;
    release.node.exec("db-0", "kvorumctl put greeting hello").check(0, &[]);
    release.node.exec("db-0", "kvorumctl --password=wrong get greeting").check(2, &["authentication failed"]);

    release.report_ready(1);
    let first = release.set("members=1").await;
    assert_eq!(release.founders(), "");

    // As docs/kubernetes.md says.
    let diff = "kvorumctl archive diff --archive=/var/lib/archive --from=1 --to=latest greeting";
    let is_archived = |node: &Node| node.exec("db-0", diff).output.contains("hello").then_some(());
    release.until("the archive has the key", |node| is_archived(node).ok_or_else(String::new)).await;
    let url = first.split(", ").nth(3).expect("the list has the peer URL");
    tools::run(&mut release.node.kubernetes.client(&release.helm, "uninstall db")).expect("it is uninstalled");
    release.lose_volume("db-0");
    let mut restore = command::kvorumutl();
    restore.args(["snapshot", "restore", "--at=latest", "--name=db-0", &format!("--initial-cluster=db-0={url}")]);
    restore.args(["--initial-advertise-peer-urls", url]).arg("--archive").arg(release.node.volume("backups"));
    restore.arg("--data-dir").arg(release.node.volume("data-db-0").join("data"));
    command::finish(restore, "").check(0, &[]);
    release.create_claim("data-db-0");

    // The two members without data must join, and form no cluster of their own.
    let grown = release.set(&format!("members=3,{values}")).await;
    assert_eq!(release.founders(), "");
    release.check_key("db-2");
    assert_eq!(id_of(&release.set("members=1").await, "db-0"), id_of(&grown, "db-0"));
    release.check_key("db-0");
}
