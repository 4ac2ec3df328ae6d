//! Three members below a real control plane of Kubernetes, with 5 nodes and 10 deployments: first idle, then while four
//! deployments a second are scaled between one pod and three. CPU, memory and bytes are the members' alone.
//!
//! The mean latency is that of all requests to the store, as the API server measures it; the median is that of the
//! requests that scale. Each count of bytes begins after a forced commit of all backends, and includes the next one.

use std::sync::Arc;
use std::time::{Duration, Instant};

use http::Method;

use super::{Case, beside};
use crate::cluster::Cluster;
use crate::control::Control;
use crate::control_plane::{Api, ControlPlane};
use crate::device::Device;
use crate::figures::{Figure, Row};
use crate::isolation::in_own_network;
use crate::trial::{self, Running, Trial};
use crate::{load, metrics};

const NODES: usize = 5;
const DEPLOYMENTS: usize = 10;
const DEPLOYMENTS_PATH: &str = "/apis/apps/v1/namespaces/default/deployments";

/// Slow enough for the 20 requests a second that a controller allows itself.
const SCALING_INTERVAL: Duration = Duration::from_millis(250);

const START_TIME_MAX: Duration = Duration::from_secs(180);
const START_CHECK: Duration = Duration::from_millis(250);

pub const CASE: Case = Case {
    name: "control-plane",
    about: "three members below Kubernetes' control plane: idle, and while deployments scale",
    floor: false,
    run: |trial| in_own_network(|| run(trial)),
};

fn run(trial: &Trial) -> Result<Vec<Row>, String> {
    let (device, on_device) = trial.on_own_device()?;
    let cluster = Cluster::start(&on_device)?;
    let urls: Vec<&str> = cluster.members.iter().map(|server| server.member.url()).collect();
    let mut plane = ControlPlane::start(&trial.folder, &urls)?;
    wait_until(&mut plane, "/readyz", |_| true)?;
    plane.start_controllers()?;
    for number in 0..NODES {
        call(&plane, Method::POST, "/api/v1/nodes", node(number))?;
    }
    for number in 0..DEPLOYMENTS {
        call(&plane, Method::POST, DEPLOYMENTS_PATH, deployment(number))?;
    }
    wait_until(&mut plane, "/api/v1/pods", |pods| pods.matches("\"nodeName\"").count() >= DEPLOYMENTS)?;
    beside::settle();
    cluster.commit_backends()?;

    let measured = Measurement { trial, device: &device, cluster: &cluster, plane: &plane };
    let idle = measured.row("Kubernetes, idle", |_| Vec::new())?;
    let scaling = measured.row("Kubernetes, deployments scale", |control| vec![scale(&plane, control)])?;
    plane.check()?;
    Ok(vec![idle, scaling])
}

struct Measurement<'a> {
    trial: &'a Trial,
    device: &'a Device,
    cluster: &'a Cluster,
    plane: &'a ControlPlane,
}

impl Measurement<'_> {
    fn row(&self, label: &str, loads: impl FnOnce(&Arc<Control>) -> Vec<Running>) -> Result<Row, String> {
        let revision = self.cluster.revision()?;
        let written = self.device.counter();
        let began = Instant::now();
        let (seconds_before, requests_before) = self.store_requests()?;
        let control = Arc::default();
        let measured = self.trial.record(self.cluster, &control, loads(&control))?;
        // The other processes are Kubernetes'.
        let row = measured.cost_row(label, self.cluster)?.without(Figure::ForeignCpu);
        let (seconds, requests) = self.store_requests()?;
        self.cluster.commit_backends()?;
        let bytes = written.bytes();
        let writes = self.cluster.revision()? - revision;
        let elapsed = began.elapsed().as_secs_f64();
        let median = measured.tallies.first().and_then(|tally| tally.latency.percentile(0.5));
        Ok(row
            .with(Figure::WritesPerSecond, writes as f64 / elapsed)
            .with(Figure::Mean, (seconds - seconds_before) / (requests - requests_before))
            .with_known(Figure::P50, median.map(|time| time.as_secs_f64()))
            .with_known(Figure::WrittenPerSecond, bytes.map(|bytes| bytes / elapsed)))
    }

    /// The seconds that the API server's requests to the store took, and their number.
    fn store_requests(&self) -> Result<(f64, f64), String> {
        let text = call(self.plane, Method::GET, "/metrics", String::new())?;
        let sum = |name| metrics::sum(&text, name);
        Ok((sum("etcd_request_duration_seconds_sum")?, sum("etcd_request_duration_seconds_count")?))
    }
}

fn scale(plane: &ControlPlane, control: &Arc<Control>) -> Running {
    let address = plane.address;
    let tls = plane.tls.clone();
    load::spawn_thread(control, move |control, tally| async move {
        let api = Api::open(address, &tls).await?;
        let mut ticks = tokio::time::interval(SCALING_INTERVAL);
        for step in 0.. {
            ticks.tick().await;
            let path = format!("{DEPLOYMENTS_PATH}/app-{}/scale", step % DEPLOYMENTS);
            let replicas = [3, 1][step / DEPLOYMENTS % 2];
            let began = Instant::now();
            api.call(Method::PATCH, &path, format!(r#"{{"spec": {{"replicas": {replicas}}}}}"#)).await?;
            if control.recording() {
                tally.borrow_mut().record(began.elapsed());
            }
        }
        Ok(())
    })
}

fn node(number: usize) -> String {
    format!(r#"{{"metadata": {{"name": "node-{number}"}}, "status": {{"capacity": {{"pods": "110"}}}}}}"#)
}

/// Its pods tolerate nodes that are not ready, and are deleted without waiting for a kubelet.
fn deployment(number: usize) -> String {
    let labels = format!(r#"{{"app": "app-{number}"}}"#);
    format!(
        r#"{{"metadata": {{"name": "app-{number}"}}, "spec": {{"selector": {{"matchLabels": {labels}}}, "template": {{
            "metadata": {{"labels": {labels}}},
            "spec": {{"containers": [{{"name": "app", "image": "none"}}], "tolerations": [{{"operator": "Exists"}}],
                      "terminationGracePeriodSeconds": 0}}}}}}}}"#
    )
}

/// Waits until the API server answers a request for `path` with a text that `is_done` accepts.
pub fn wait_until(plane: &mut ControlPlane, path: &'static str, is_done: fn(&str) -> bool) -> Result<(), String> {
    let began = Instant::now();
    loop {
        plane.check()?;
        match call(plane, Method::GET, path, String::new()) {
            Ok(text) if is_done(&text) => return Ok(()),
            last if began.elapsed() > START_TIME_MAX => {
                return Err(last.err().unwrap_or_else(|| format!("{path} is incomplete after {START_TIME_MAX:?}")));
            }
            _ => std::thread::sleep(START_CHECK),
        }
    }
}

/// Sends one request on a new connection.
pub fn call(plane: &ControlPlane, method: Method, path: &'static str, json: String) -> Result<String, String> {
    let address = plane.address;
    let tls = plane.tls.clone();
    trial::run_task(move || async move { Api::open(address, &tls).await?.call(method, path, json).await })
}
