//! The cluster of a migration: three members with TLS on both ports, users and passwords, and the code that stops and
//! starts programs there. The changes to the cluster are made by `docs/migrate.sh`, as an operator runs it;
//! this module only waits until the script asks for a stop or a start.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use kvorum_client::{Client, Config, Permission, Tls};
use kvorum_testkit::Folder;

use super::Programs;
use kvorum_testkit::certificates::{Authority, CertificateSpec, write, write_pair};
use kvorum_testkit::process::{Member, start_together};
use kvorum_testkit::tools;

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

/// A member's slot, whichever program runs there.
#[derive(Clone)]
pub struct MemberSlot {
    pub name: String,
    process: Arc<Mutex<Member>>,
}

impl MemberSlot {
    fn new(member: Member) -> MemberSlot {
        MemberSlot { name: member.name.clone(), process: Arc::new(Mutex::new(member)) }
    }

    /// Runs blocking work on another thread.
    async fn with<T: Send + 'static>(&self, work: impl FnOnce(&mut Member) -> T + Send + 'static) -> T {
        let process = Arc::clone(&self.process);
        let done =
            tokio::task::spawn_blocking(move || work(&mut process.lock().unwrap_or_else(PoisonError::into_inner)));
        done.await.expect("no panic")
    }

    async fn url(&self) -> String {
        self.with(|member| member.url().to_owned()).await
    }

    /// Everything that the programs in this slot have printed.
    pub async fn log(&self) -> String {
        self.with(|member| member.log()).await
    }
}

pub struct Site {
    folder: Folder,
    flags: Vec<String>,
    programs: Programs,
    pub slots: Vec<MemberSlot>,
    members_named: usize,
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
        let names = &["127.0.0.1", "localhost"];
        let member = CertificateSpec { common_name: "member", names, ..CertificateSpec::default() };
        write_pair(folder.path(), "member", &authority.issue(member));
        write_pair(folder.path(), "client", &authority.issue(CertificateSpec::default()));
        let file = |name: &str| folder.path().join(name).display().to_string();
        let mut all = Vec::new();
        for port in ["", "peer-"] {
            all.push(format!("--{port}cert-file={}", file("member.crt")));
            all.push(format!("--{port}key-file={}", file("member.key")));
            all.push(format!("--{port}trusted-ca-file={}", file("ca.crt")));
            all.push(format!("--{port}client-cert-auth"));
        }
        all.extend_from_slice(flags);
        let mut site = Site { folder, flags: all, programs: programs.clone(), slots: Vec::new(), members_named: 0 };
        let mut members: Vec<Member> = (0..3).map(|_| site.prepare()).collect();
        let started = tokio::task::spawn_blocking(move || {
            start_together(&mut members.iter_mut().collect::<Vec<_>>()).map(|()| members)
        });
        let members = started.await.expect("no panic").expect("the first members start");
        site.slots = members.into_iter().map(MemberSlot::new).collect();
        site.enable_authentication().await;
        site
    }

    fn prepare(&mut self) -> Member {
        let flags: Vec<&str> = self.flags.iter().map(String::as_str).collect();
        // Both programs run here in turn.
        let mut member = Member::prepare(&self.programs.etcd, &flags);
        self.members_named += 1;
        member.name = format!("m{}", self.members_named);
        member
    }

    async fn enable_authentication(&self) {
        let client = Client::connect_with(self.config().await).await.expect("the cluster answers");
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

    async fn urls(&self) -> Vec<String> {
        futures_util::future::join_all(self.slots.iter().map(MemberSlot::url)).await
    }

    async fn config(&self) -> Config {
        let file = |name: &str| self.folder.path().join(name);
        let tls = Tls::new().ca_file(file("ca.crt")).identity_files(file("client.crt"), file("client.key"));
        let config = Config::new(self.urls().await).tls(tls).expect("the certificates are valid");
        config.request_timeout(REQUEST).auto_sync(SYNC)
    }

    /// A new client with its own connections.
    pub async fn client(&self, (user, password): (&str, &str)) -> Client {
        let config = self.config().await.user(user, password);
        Client::connect_with(config).await.expect("the cluster answers")
    }

    /// The hash of each member's data at a revision.
    pub async fn hashes(&self, revision: i64) -> Vec<u32> {
        let client = self.client(ROOT).await;
        let mut hashes = Vec::new();
        for url in self.urls().await {
            let answer = client.maintenance().at(&url).hash_kv(revision).await;
            hashes.push(answer.expect("the members are running").hash);
        }
        hashes
    }

    /// Stops the program in a slot and starts `binary` on the same data. On the way back to etcd, the data are exported
    /// first, as the documentation says.
    pub async fn in_place(&mut self, index: usize, binary: &Path, is_way_back: bool) {
        let slot = self.slots[index].clone();
        let data = slot.with(|member| member.folder().join("data")).await.display().to_string();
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
            let client = slot.url().await;
            let peer = slot.with(|member| member.peer_url().to_owned()).await;
            arguments.push(format!(
                "'{}' --check --data-dir '{data}' --listen-client-urls {client} --advertise-client-urls {client} \
                 --listen-peer-urls {peer} --initial-advertise-peer-urls {peer} '{}'",
                binary.display(),
                self.flags.join("' '")
            ));
        }
        self.run_script(&arguments, &slot, binary).await;
    }

    /// Replaces a member by a new one that runs this program.
    pub async fn replace(&mut self, index: usize, binary: &Path) {
        let new = MemberSlot::new(self.prepare());
        let peer_url = new.with(|member| member.peer_url().to_owned()).await;
        let arguments = ["add".to_owned(), new.name.clone(), peer_url, self.hook("start")];
        self.run_script(&arguments, &new, binary).await;
        let old = self.slots[index].clone();
        self.slots.push(new);
        let arguments = ["remove".to_owned(), old.name.clone(), self.hook("stop")];
        self.run_script(&arguments, &old, binary).await;
        self.slots.remove(index);
    }

    /// A shell command that asks for a stop or a start and waits until it is done.
    fn hook(&self, request: &str) -> String {
        let folder = self.folder.path().display();
        format!(
            "printf %s \"${{INITIAL_CLUSTER:-}}\" >'{folder}/initial'; mkdir '{folder}/{request}'; while [ -d \
             '{folder}/{request}' ]; do sleep 0.02; done; [ ! -e '{folder}/failed' ]"
        )
    }

    /// Runs the operator's script and performs the stops and starts it asks for.
    ///
    /// # Panics
    /// If the script fails.
    async fn run_script(&self, arguments: &[String], slot: &MemberSlot, binary: &Path) {
        let folder = self.folder.path();
        let mut script = Command::new(tools::workspace_root().join("docs/migrate.sh"));
        script.args(arguments).env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
        script.env("MIGRATE_CTL", tools::kvorumctl()).env("ETCDCTL_ENDPOINTS", self.urls().await.join(","));
        script.env("ETCDCTL_CACERT", folder.join("ca.crt")).env("ETCDCTL_CERT", folder.join("client.crt"));
        script.env("ETCDCTL_KEY", folder.join("client.key"));
        script.env("ETCDCTL_USER", ROOT.0).env("ETCDCTL_PASSWORD", ROOT.1);
        let script = tokio::task::spawn_blocking(move || tools::run(&mut script));
        let requests: [(PathBuf, bool); 2] = [(folder.join("stop"), false), (folder.join("start"), true)];
        while !script.is_finished() {
            for (request, is_start) in &requests {
                if request.is_dir() {
                    let done = if *is_start { self.start(slot, binary).await } else { stop(slot).await };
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

    /// Starts a program in a slot. For a new member, the script has given the value of `--initial-cluster`.
    async fn start(&self, slot: &MemberSlot, binary: &Path) -> Result<(), String> {
        let initial_cluster = std::fs::read_to_string(self.folder.path().join("initial")).unwrap_or_default();
        let binary = binary.to_path_buf();
        slot.with(move |member| {
            member.set_program(&binary, &[]);
            if !initial_cluster.is_empty() {
                member.set_initial_cluster(initial_cluster, true);
            }
            member.restart().map(drop)
        })
        .await
    }
}

/// Stops the program in a slot; one that was removed from the cluster has exited by itself.
async fn stop(slot: &MemberSlot) -> Result<(), String> {
    slot.with(|member| member.is_running().then(|| member.stop())).await;
    Ok(())
}
