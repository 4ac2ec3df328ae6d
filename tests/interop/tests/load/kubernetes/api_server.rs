//! A real `kube-apiserver` with `kubectl`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use kvorum_testkit::certificates::{Authority, CertificateSpec, write, write_pair};
use kvorum_testkit::ports::free_port;
use kvorum_testkit::process::Member;
use kvorum_testkit::wait::{POLL_INTERVAL, until};
use kvorum_testkit::{Folder, tools};

use super::Process;

/// An API server on the loopback interface, without controllers.
pub struct Kubernetes {
    _server: Process,
    kubectl: PathBuf,
    pub folder: Folder,
}

impl Kubernetes {
    pub fn start(api_server: PathBuf, kubectl: PathBuf, member: &Member, flags: &[&str]) -> Kubernetes {
        let folder = Folder::new();
        let port = free_port();
        let authority = Authority::new("kubernetes");
        let issued = authority.issue(CertificateSpec { names: &["127.0.0.1"], ..CertificateSpec::default() });
        let (certificate, key) = write_pair(folder.path(), "server", &issued);
        write(folder.path(), "ca.pem", authority.pem());
        write(folder.path(), "tokens", "admin-token,admin,1,system:masters\n");
        let access = serde_json::json!({
            "current-context": "test",
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
            "clusters": [{
                "name": "test",
                "cluster": {"server": format!("https://127.0.0.1:{port}"), "certificate-authority": "ca.pem"},
            }],
            "users": [{"name": "admin", "user": {"token": "admin-token"}}],
        });
        write(folder.path(), "kubeconfig", access.to_string());
        let log = fs::File::create(folder.file("log")).expect("a log file");
        let mut command = Command::new(api_server);
        command.current_dir(folder.path()).env_clear().stderr(log).args(flags);
        command.args([format!("--etcd-servers={}", member.url()), format!("--secure-port={port}")]);
        command.args(["--bind-address=127.0.0.1", "--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none"]);
        command.args([
            "--token-auth-file=tokens",
            "--service-account-issuer=test",
            "--service-cluster-ip-range=10.0.0.0/24",
        ]);
        command.arg("--tls-cert-file").arg(&certificate).arg("--tls-private-key-file").arg(&key);
        command.arg("--service-account-key-file").arg(&certificate).arg("--service-account-signing-key-file").arg(&key);
        Kubernetes { _server: Process(command.spawn().expect("the API server starts")), kubectl, folder }
    }

    /// A program that finds this API server as `kubectl` does.
    pub fn client(&self, program: &Path, arguments: &str) -> Command {
        let mut command = Command::new(program);
        command.current_dir(self.folder.path()).env_clear().env("HOME", self.folder.path());
        command.env("KUBECONFIG", self.folder.file("kubeconfig")).args(arguments.split(' '));
        command
    }

    pub fn try_kubectl(&self, arguments: &str) -> Result<String, String> {
        tools::run(&mut self.client(&self.kubectl, arguments))
    }

    pub fn kubectl(&self, arguments: &str) -> String {
        self.try_kubectl(arguments).unwrap_or_else(|error| panic!("{error}"))
    }
}

/// Repeats a command until it succeeds.
pub async fn wait_for<T>(what: &str, command: impl Fn() -> Result<T, String>) {
    until(what, async || {
        // Each attempt starts a large program.
        tokio::time::sleep(50 * POLL_INTERVAL).await;
        command()
    })
    .await;
}
