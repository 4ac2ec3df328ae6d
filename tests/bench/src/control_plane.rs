//! Kubernetes' API server, controller manager and scheduler as processes, and a client for the API. There is no
//! kubelet: pods are bound to nodes, but never run. Everything listens on loopback.

use std::fs::File;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use bytes::Bytes;
use h2::client::SendRequest;
use http::{Method, Request, StatusCode};
use kvorum_testkit::certificates::write;
use kvorum_testkit::ports::free_address;
use kvorum_testkit::{Folder, tools};
use tokio_rustls::TlsConnector;

use crate::tls::{Authority, signing_key};
use crate::wire;

/// Dropping it kills the processes.
pub struct ControlPlane {
    pub address: SocketAddr,
    pub tls: TlsConnector,
    processes: Vec<(&'static str, Child)>,
    folder: Folder,
}

/// A connection to the API server, driven by a task of the current `LocalSet`.
pub struct Api {
    sender: SendRequest<Bytes>,
    address: SocketAddr,
}

impl ControlPlane {
    /// Starts the API server, without waiting for it. Its files are in a folder below `parent`.
    pub fn start(parent: &Path, store_urls: &[&str]) -> Result<ControlPlane, String> {
        let folder = Folder::below(parent).map_err(|error| format!("{}: {error}", parent.display()))?;
        let authority = Authority::new();
        let address = free_address();
        authority.member_flags(&folder);
        let token_key = signing_key(&folder);
        let configuration = format!(
            "{{apiVersion: v1, kind: Config, current-context: a, \
              contexts: [{{name: a, context: {{cluster: a, user: a}}}}],
              clusters: [{{name: a, cluster: {{server: 'https://{address}', certificate-authority: authority.crt}}}}],
              users: [{{name: a, user: {{client-certificate: server.crt, client-key: server.key}}}}]}}"
        );
        write(&folder, "kubeconfig", format!("---\n{configuration}"));
        let mut plane = ControlPlane { address, tls: authority.connector()?, processes: Vec::new(), folder };
        let flags = [
            &format!("--etcd-servers={}", store_urls.join(",")),
            &format!("--secure-port={}", address.port()),
            &format!("--service-account-key-file={}", token_key.with_extension("crt").display()),
            &format!("--service-account-signing-key-file={}", token_key.display()),
            "--service-account-issuer=https://kubernetes.default.svc",
            "--service-cluster-ip-range=10.0.0.0/24",
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            // The endpoint of a service cannot be a loopback address.
            "--endpoint-reconciler-type=none",
            "--tls-cert-file=server.crt",
            "--tls-private-key-file=server.key",
            "--client-ca-file=authority.crt",
            "--authorization-mode=AlwaysAllow",
        ];
        plane.spawn("kube-apiserver", &flags)?;
        Ok(plane)
    }

    /// Starts the controller manager and the scheduler, once the API server is ready.
    pub fn start_controllers(&mut self) -> Result<(), String> {
        let flags = ["--kubeconfig=kubeconfig", "--secure-port=0"];
        self.spawn("kube-controller-manager", &[&flags[..], &["--flex-volume-plugin-dir=plugins"]].concat())?;
        self.spawn("kube-scheduler", &flags)
    }

    /// Fails if one of the processes has ended.
    pub fn check(&mut self) -> Result<(), String> {
        for (name, process) in &mut self.processes {
            if let Ok(Some(status)) = process.try_wait() {
                let log = std::fs::read_to_string(self.folder.join(*name)).unwrap_or_default();
                return Err(format!("{name} ended with {status}: {}", log.lines().last().unwrap_or_default()));
            }
        }
        Ok(())
    }

    fn spawn(&mut self, name: &'static str, flags: &[&str]) -> Result<(), String> {
        let program =
            tools::program(name).map_err(|error| format!("{error}; conda-forge has it in kubernetes-server"))?;
        let log = File::create(self.folder.join(name)).map_err(|error| error.to_string())?;
        let mut command = Command::new(program);
        command
            .args(flags)
            .current_dir(&self.folder)
            .env_clear()
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log);
        self.processes.push((name, command.spawn().map_err(|error| format!("{name}: {error}"))?));
        Ok(())
    }
}

impl Drop for ControlPlane {
    fn drop(&mut self) {
        for (_, process) in &mut self.processes {
            process.kill().and_then(|()| process.wait()).ok();
        }
    }
}

impl Api {
    pub async fn open(address: SocketAddr, tls: &TlsConnector) -> Result<Api, String> {
        let (sender, connection) = wire::connect(address, Some(tls), wire::WINDOW_BYTES).await?;
        tokio::task::spawn_local(async move { connection.await.ok() });
        Ok(Api { sender, address })
    }

    /// Sends JSON and returns the body of a successful response.
    pub async fn call(&self, method: Method, path: &str, json: String) -> Result<String, String> {
        let (status, text) = self.request(method, path, json).await?;
        if status.is_success() { Ok(text) } else { Err(format!("{path}: {status}: {text}")) }
    }

    /// Sends JSON and returns the response, once it has ended.
    pub async fn request(&self, method: Method, path: &str, json: String) -> Result<(StatusCode, String), String> {
        let failed = |error: h2::Error| format!("{path}: {error}");
        let kind = if method == Method::PATCH { "application/merge-patch+json" } else { "application/json" };
        let request = Request::builder().method(method).uri(format!("https://{}{path}", self.address));
        let request = request.header("content-type", kind).body(()).expect("address and path are valid in a request");
        let mut sender = self.sender.clone().ready().await.map_err(failed)?;
        let (response, mut body) = sender.send_request(request, json.is_empty()).map_err(failed)?;
        if !json.is_empty() {
            body.send_data(json.into(), true).map_err(failed)?;
        }
        let (head, mut body) = response.await.map_err(failed)?.into_parts();
        let mut bytes = Vec::new();
        while let Some(data) = body.data().await {
            let data = data.map_err(failed)?;
            body.flow_control().release_capacity(data.len()).map_err(failed)?;
            bytes.extend_from_slice(&data);
        }
        Ok((head.status, String::from_utf8_lossy(&bytes).into_owned()))
    }
}
