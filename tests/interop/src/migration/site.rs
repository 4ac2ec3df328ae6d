//! The cluster of a migration: three members with TLS on both ports, users and passwords, and the code that stops and
//! starts programs there. The changes to the cluster are made by `docs/migrate.sh`, as an operator runs it;
//! this module only waits until the script asks for a stop or a start.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use kvorum_client::{Client, Config, Permission, Tls};
use kvorum_testkit::Folder;
use kvorum_testkit::certificates::{Authority, CertificateSpec, write, write_pair};
use kvorum_testkit::process::{Cluster, Program};
use kvorum_testkit::tools;

use super::Programs;
use crate::operator::{member_certificate, tls_flags};

/// Prefix of all keys; the clients' user has no permissions elsewhere.
pub const PREFIX: &str = "moved/";

pub const ROOT: (&str, &str) = ("root", "the root's password");
pub const USER: (&str, &str) = ("app", "the app's password");

/// Polling interval for the script's requests.
const CHECK: Duration = Duration::from_millis(20);

/// Time limit of a client's request, including repetitions.
pub const REQUEST: Duration = Duration::from_secs(5);

/// How often clients update their list of members.
const SYNC: Duration = Duration::from_secs(1);

/// The beginning of the members' names, whichever program they run.
const LABEL: &str = "member";

pub struct Site {
    pub cluster: Cluster,
    folder: Folder,
    flags: Vec<String>,
}

impl Site {
    /// Starts a cluster of three etcd members, with a user that may do everything below [`PREFIX`].
    ///
    /// # Panics
    /// If a member does not start, or a request is refused.
    pub async fn bootstrap(programs: &Programs, flags: &[String]) -> Site {
        let folder = Folder::new();
        let authority = Authority::new("authority");
        write(folder.path(), "ca.crt", authority.pem());
        write_pair(folder.path(), "member", &member_certificate(&authority));
        write_pair(folder.path(), "client", &authority.issue(CertificateSpec::default()));

        let flags = [&tls_flags(&folder), flags].concat();
        let mut cluster = Cluster::prepare_all(&[&Program::new(LABEL, &programs.etcd); 3], flags.clone());
        cluster.start_together().expect("the first members start");
        let site = Site { cluster, folder, flags };
        site.enable_authentication().await;
        site
    }

    async fn enable_authentication(&self) {
        let client = Client::connect_with(self.config()).await.expect("the cluster answers");
        let auth = client.auth();
        auth.add_role("everything").await.expect("a role");
        let permission = Permission::read_write(PREFIX).prefix();
        auth.grant_permission("everything", permission).await.expect("a permission");
        for ((user, password), role) in [(ROOT, "root"), (USER, "everything")] {
            if role == "root" {
                auth.add_role(role).await.expect("a role");
            }
            auth.add_user(user, password).await.expect("a user");
            auth.grant_role(user, role).await.expect("a role is given");
        }
        auth.enable().await.expect("authentication is enabled");
    }

    fn config(&self) -> Config {
        let file = |name: &str| self.folder.path().join(name);
        let tls = Tls::new().ca_file(file("ca.crt")).identity_files(file("client.crt"), file("client.key"));
        let config = Config::new(self.cluster.urls()).tls(tls).expect("the certificates are valid");
        config.request_timeout(REQUEST).auto_sync(SYNC)
    }

    /// A new client with its own connections.
    pub async fn client(&self, (user, password): (&str, &str)) -> Client {
        let config = self.config().user(user, password);
        Client::connect_with(config).await.expect("the cluster answers")
    }

    /// The hash of each member's data at a revision.
    pub async fn hashes(&self, revision: i64) -> Vec<u32> {
        let client = self.client(ROOT).await;
        let mut hashes = Vec::new();
        for url in self.cluster.urls() {
            let answer = client.maintenance().at(&url).hash_kv(revision).await;
            hashes.push(answer.expect("the members are running").hash);
        }
        hashes
    }

    /// Stops a member and starts `binary` on the same data. On the way back to etcd, the data are exported
    /// first, as the documentation says.
    pub async fn in_place(&mut self, index: usize, binary: &Path, is_way_back: bool) {
        let member = &self.cluster.members[index];
        let data = member.folder().file("data");
        let prepare = if is_way_back {
            let tool = tools::kvorumutl().display().to_string();
            format!(
                "rm -rf '{data}.kvorum' && '{tool}' export --data-dir '{data}' --to '{data}.etcd' && mv '{data}' \
                 '{data}.kvorum' && mv '{data}.etcd' '{data}' && "
            )
        } else {
            String::new()
        };
        let mut arguments = vec!["in-place".to_owned(), self.hook("stop"), prepare + &self.hook("start")];
        if !is_way_back {
            let client = member.url();
            let peer = member.peer_url();
            arguments.push(format!(
                "'{}' --check --data-dir '{data}' --listen-client-urls {client} --advertise-client-urls {client} \
                 --listen-peer-urls {peer} --initial-advertise-peer-urls {peer} '{}'",
                binary.display(),
                self.flags.join("' '")
            ));
        }
        self.run_script(&arguments, &self.cluster.urls(), index, binary).await;
    }

    /// Replaces a member by a new one that runs this program.
    pub async fn replace(&mut self, index: usize, binary: &Path) {
        let running = self.cluster.urls();
        let new = self.cluster.prepare(&Program::new(LABEL, binary));
        let arguments = ["add".to_owned(), new.name.clone(), new.peer_url().to_owned(), self.hook("start")];
        self.cluster.members.push(new);
        self.run_script(&arguments, &running, running.len(), binary).await;

        let arguments = ["remove".to_owned(), self.cluster.members[index].name.clone(), self.hook("stop")];
        self.run_script(&arguments, &self.cluster.urls(), index, binary).await;
        self.cluster.members.remove(index);
    }

    /// A shell command that asks for a stop or a start and waits until it is done.
    fn hook(&self, request: &str) -> String {
        let folder = self.folder.path().display();
        format!(
            "printf %s \"${{INITIAL_CLUSTER:-}}\" >'{folder}/initial'; mkdir '{folder}/{request}'; while [ -d \
             '{folder}/{request}' ]; do sleep 0.02; done; [ ! -e '{folder}/failed' ]"
        )
    }

    /// Runs the operator's script and stops or starts the member at `index` when the script asks for it.
    ///
    /// # Panics
    /// If the script fails.
    async fn run_script(&mut self, arguments: &[String], endpoints: &[String], index: usize, binary: &Path) {
        let folder = &self.folder.to_path_buf();
        let mut script = Command::new(tools::workspace_root().join("docs/migrate.sh"));
        script.args(arguments).env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
        script.env("MIGRATE_CTL", tools::kvorumctl()).env("ETCDCTL_ENDPOINTS", endpoints.join(","));
        script.env("ETCDCTL_CACERT", folder.join("ca.crt")).env("ETCDCTL_CERT", folder.join("client.crt"));
        script.env("ETCDCTL_KEY", folder.join("client.key"));
        script.env("ETCDCTL_USER", ROOT.0).env("ETCDCTL_PASSWORD", ROOT.1);
        let script = tokio::task::spawn_blocking(move || tools::run(&mut script));
        let requests: [(PathBuf, bool); 2] = [(folder.join("stop"), false), (folder.join("start"), true)];
        while !script.is_finished() {
            for (request, is_start) in &requests {
                if request.is_dir() {
                    let done = if *is_start { self.start(index, binary).await } else { self.stop(index).await };
                    if let Err(reason) = done {
                        write(folder, "failed", reason);
                    }
                    std::fs::remove_dir(request).expect("the script only waits for its removal");
                }
            }
            tokio::time::sleep(CHECK).await;
        }
        if let Err(output) = script.await.expect("no panic") {
            let failed = std::fs::read_to_string(folder.join("failed")).unwrap_or_default();
            panic!("{output}\n{failed}");
        }
    }

    /// Starts a member with this program. For a new member, the script has given the value of `--initial-cluster`.
    async fn start(&mut self, index: usize, binary: &Path) -> Result<(), String> {
        let initial_cluster = std::fs::read_to_string(self.folder.path().join("initial")).unwrap_or_default();
        let member = &mut self.cluster.members[index];
        member.set_program(binary, &[]);
        if !initial_cluster.is_empty() {
            member.set_initial_cluster(initial_cluster, true);
        }
        self.cluster.on_thread(index, |member| member.restart().map(drop)).await
    }

    /// Stops a member; one that was removed from the cluster has exited by itself.
    async fn stop(&mut self, index: usize) -> Result<(), String> {
        self.cluster.on_thread(index, |member| member.is_running().then(|| member.stop())).await;
        Ok(())
    }
}
