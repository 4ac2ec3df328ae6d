//! A release that `helm` installs and upgrades on a real API server. No kubelet runs its pods: [`Node`] does.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use kvorum_testkit::certificates::write;
use kvorum_testkit::process::Member;
use kvorum_testkit::tools;
use kvorum_testkit::wait::{POLL_INTERVAL, until};
use serde_json::{Value, json};

use super::Process;
use super::api_server::{Kubernetes, wait_for};
use super::manifests;
use super::node::{Names, Node};

/// The release `db`.
pub struct Release {
    pub node: Node,
    /// The folder of the chart that the next installation or upgrade uses.
    pub chart: PathBuf,
    helm: PathBuf,
    _database: Member,
}

impl Release {
    /// None if the test must be skipped.
    pub async fn prepare() -> Option<Release> {
        Self::with_names(Names { set: "db", domain: "db-members.default.svc" }).await
    }

    pub async fn with_names(names: Names) -> Option<Release> {
        let api_server = tools::or_skip(tools::program("kube-apiserver"))?;
        let kubectl = tools::or_skip(tools::program("kubectl"))?;
        let helm = tools::or_skip(tools::program("helm"))?;
        let database = Member::start(&tools::kvorum(), &[]).expect("the member starts");
        // No controller would let a claim go.
        let flags = ["--disable-admission-plugins=StorageObjectInUseProtection"];
        let kubernetes = Kubernetes::start(api_server, kubectl, &database, &flags);
        wait_for("the API server is ready", || kubernetes.try_kubectl("get --raw /readyz")).await;
        wait_for("its namespace exists", || kubernetes.try_kubectl("get namespace default")).await;
        Some(Release { node: Node::new(kubernetes, names), chart: manifests::folder(), helm, _database: database })
    }

    pub fn kubectl(&self, arguments: &str) -> String {
        self.node.kubernetes.kubectl(arguments)
    }

    /// An object, such as `secret/db-member`.
    pub fn get(&self, object: &str) -> Value {
        serde_json::from_str(&self.kubectl(&format!("get {object} -o json"))).expect("kubectl prints JSON")
    }

    /// The working directory of `helm` and `kubectl`.
    pub fn folder(&self) -> &Path {
        self.node.kubernetes.folder.path()
    }

    /// Runs `helm` while no pod is started. The error is what it printed.
    pub fn helm(&self, arguments: &str) -> Result<String, String> {
        let output = self.node.kubernetes.client(&self.helm, arguments).output().expect("helm starts");
        let text = |bytes| String::from_utf8(bytes).expect("helm prints text");
        if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
    }

    /// Installs the release or changes these values, while no pod is started.
    pub fn apply(&self, values: &str) -> Result<String, String> {
        self.helm(&self.upgrade_line(values))
    }

    #[track_caller]
    pub fn check_refused(&self, values: &str, refusal: &str) {
        let error = self.apply(values).expect_err(values);
        assert!(error.contains(refusal), "{values}: {error}");
    }

    fn upgrade_line(&self, values: &str) -> String {
        let image = if self.chart.join("charts").exists() { "" } else { "image=kvorum," };
        format!("upgrade --install --reuse-values db {} --set={image}{values}", self.chart.display())
    }

    pub fn uninstall(&mut self) {
        self.helm("uninstall db").expect("it is uninstalled");
        self.node.reconcile();
    }

    /// Repeats a check while the pods run.
    pub async fn until<T>(&mut self, what: &str, mut check: impl FnMut(&Node) -> Result<T, String>) -> T {
        until(what, async || {
            // Each attempt starts a large program.
            tokio::time::sleep(50 * POLL_INTERVAL).await;
            self.node.reconcile();
            check(&self.node)
        })
        .await
    }

    /// Installs the release, or changes these values, while the pods run.
    pub async fn start(&mut self, values: &str) {
        let mut helm = self.node.kubernetes.client(&self.helm, &self.upgrade_line(values));
        let errors = self.folder().join("helm.log");
        helm.stdout(Stdio::null()).stderr(fs::File::create(&errors).expect("a log file"));
        let mut helm = Process(helm.spawn().expect("helm starts"));
        let status = self.until("helm ends", |_| helm.0.try_wait().expect("a child").ok_or("it runs".to_owned())).await;
        assert!(status.success(), "{}", fs::read_to_string(errors).expect("the log exists"));
        self.node.reconcile();
    }

    /// Like [`Self::start`]. Returns the member list, once all members are ready.
    pub async fn set(&mut self, values: &str) -> String {
        self.start(values).await;
        self.members().await
    }

    pub async fn members(&mut self) -> String {
        self.until("the pods are ready", Node::check_probes).await;
        let set = self.node.names.set;
        let list = self.node.exec(&format!("{set}-0"), "kvorumctl member list").check(0, &[]).output;
        let replicas = &self.node.object("StatefulSet", set)["spec"]["replicas"];
        assert!(*replicas == list.lines().count() && list.lines().all(|line| line.ends_with(", false")), "{list}");
        list
    }

    pub fn lose_volume(&mut self, pod: &str) {
        self.node.delete(pod);
        fs::remove_dir_all(self.node.volume(&format!("data-{pod}"))).expect("the volume exists");
    }

    #[track_caller]
    pub fn check_key(&self, pod: &str) {
        self.node.exec(pod, "kvorumctl get greeting --consistency=l").check(0, &["hello"]);
    }

    pub fn create(&self, object: &Value) {
        write(self.folder(), "object.json", object.to_string());
        self.kubectl("create -f object.json");
    }

    pub fn create_claim(&self, name: &str) {
        let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
        self.create(
            &json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": spec}),
        );
    }

    pub fn report_ready(&self, count: usize) {
        let status = json!({"status": {"replicas": count, "readyReplicas": count}});
        let set = self.node.names.set;
        self.kubectl(&format!("patch statefulset {set} --subresource=status --type=merge --patch={status}"));
    }

    pub fn founders(&self) -> &str {
        self.node.object("ConfigMap", self.node.names.set)["data"]["founders"].as_str().expect("the key exists")
    }
}

pub fn id_of<'a>(list: &'a str, name: &str) -> &'a str {
    let line = list.lines().find(|line| line.contains(&format!(", {name}, ")));
    line.and_then(|line| line.split(',').next()).expect("the member is listed")
}

/// Makes a chart `shop` in this folder that depends on `chart` under each of these aliases.
pub fn parent_chart(folder: &Path, chart: &Path, aliases: &[&str]) -> PathBuf {
    let parent = folder.join("shop");
    if parent.exists() {
        fs::remove_dir_all(&parent).expect("the earlier chart is removed");
    }
    for name in ["charts", "templates"] {
        fs::create_dir_all(parent.join(name)).expect("the folder is made");
    }
    std::os::unix::fs::symlink(chart, parent.join("charts/kvorum")).expect("the link is made");

    let dependency =
        |alias| json!({"name": "kvorum", "version": "*", "alias": alias, "condition": format!("{alias}.enabled")});
    let dependencies: Vec<Value> = aliases.iter().map(dependency).collect();
    let description = json!({"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": dependencies});
    write(&parent, "Chart.yaml", description.to_string());
    parent
}

/// The first block of this language in `docs/kubernetes.md` that contains this text.
pub fn block_of_manual(language: &str, text: &str) -> String {
    let page = fs::read_to_string(tools::workspace_root().join("docs/kubernetes.md")).expect("the page exists");
    let mut blocks = page.split("```").filter_map(|part| part.strip_prefix(language)?.strip_prefix('\n'));
    blocks.find(|block| block.contains(text)).unwrap_or_else(|| panic!("the manual lacks {text}")).to_owned()
}
