//! What the clients of a real `kube-apiserver` notice when the leader of its three members is killed, 20 times. They
//! watch twelve kinds of objects, and change and read config maps at a fixed rate.
//!
//! If the store ends a watch of the API server, the server's watch cache lists all objects of that kind again, and ends
//! the watches of its own clients. A write that fails in the store is answered with 500. Some of those cannot be
//! avoided: the API server does not repeat a write that it has sent to the member that is killed.

use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures_util::future::{try_join, try_join_all};
use http::Method;
use tokio_rustls::TlsConnector;

use super::Case;
use super::control_plane::{call, wait_until};
use crate::cluster::Cluster;
use crate::control::Control;
use crate::control_plane::{Api, ControlPlane};
use crate::figures::{Figure, Row};
use crate::isolation::in_own_network;
use crate::trial::Trial;
use crate::{load, metrics};

const KILLS: usize = 20;

const WATCHED: [&str; 12] = [
    "/api/v1/configmaps",
    "/api/v1/namespaces",
    "/api/v1/nodes",
    "/api/v1/persistentvolumes",
    "/api/v1/pods",
    "/api/v1/secrets",
    "/api/v1/serviceaccounts",
    "/api/v1/services",
    "/apis/apps/v1/deployments",
    "/apis/apps/v1/replicasets",
    "/apis/batch/v1/jobs",
    "/apis/coordination.k8s.io/v1/leases",
];

/// Longer than a run, so that the API server ends no watch by itself.
const WATCH_QUERY: &str = "watch=true&resourceVersion=0&timeoutSeconds=86400";

const CONFIG_MAPS_PATH: &str = "/api/v1/namespaces/default/configmaps";

/// Enough that no two changes of the same object overlap.
const CONFIG_MAPS: usize = 200;

/// Changes and reads take turns.
const REQUEST_INTERVAL: Duration = Duration::from_millis(25);

/// Pause before a watch that was refused is requested again.
const WATCH_PAUSE: Duration = Duration::from_millis(250);

/// Longer than the members' request timeout, so that all requests that a kill has harmed are answered.
const LAST_ANSWERS_TIME: Duration = Duration::from_secs(8);

pub const CASE: Case = Case {
    name: "kubernetes-failover",
    about: "three members below kube-apiserver: 20 kills of the leader",
    floor: false,
    run: |trial| in_own_network(|| run(trial)),
};

/// What the clients saw.
#[derive(Default)]
struct Counts {
    answers: AtomicU64,
    server_errors: AtomicU64,
    ended_watches: AtomicU64,
    longest_answer_milliseconds: AtomicU64,
}

fn run(trial: &Trial) -> Result<Vec<Row>, String> {
    let mut cluster = Cluster::start(trial)?;
    let urls: Vec<&str> = cluster.members.iter().map(|server| server.member.url()).collect();
    let mut plane = ControlPlane::start(&trial.folder, &urls)?;
    wait_until(&mut plane, "/readyz", |_| true)?;
    wait_until(&mut plane, "/api/v1/namespaces/default", |_| true)?;
    for number in 0..CONFIG_MAPS {
        call(&plane, Method::POST, CONFIG_MAPS_PATH, format!(r#"{{"metadata": {{"name": "map-{number}"}}}}"#))?;
    }

    let control = Arc::new(Control::default());
    let counts = Arc::new(Counts::default());
    let (address, tls, counted) = (plane.address, plane.tls.clone(), Arc::clone(&counts));
    let clients = load::spawn_thread(&control, move |_, _| use_api(address, tls, counted));
    let relists = kill_leaders(trial, &mut cluster, &plane, &control);
    control.stop();
    clients.join().map_err(|_| "a load thread panicked".to_owned())??;
    plane.check()?;

    let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed) as f64;
    let row = Row::new(CASE.about)
        .with(Figure::EndedWatches, count(&counts.ended_watches))
        .with(Figure::Relists, relists?)
        .with(Figure::ServerErrors, count(&counts.server_errors))
        .with(Figure::Requests, count(&counts.answers))
        .with(Figure::LongestAnswer, count(&counts.longest_answer_milliseconds) / 1e3);
    Ok(vec![row])
}

/// Each leader is down for the time of a run, and is up for that time before the next kill. Returns the number of
/// relists.
fn kill_leaders(trial: &Trial, cluster: &mut Cluster, plane: &ControlPlane, control: &Control) -> Result<f64, String> {
    let lists = || {
        let page = call(plane, Method::GET, "/metrics", String::new())?;
        metrics::sum(&page, "apiserver_watch_cache_initializations_total")
    };
    let lists_before = lists()?;
    for _ in 0..KILLS {
        control.wait(trial.time)?;
        let leader = cluster.leader()?;
        cluster.members[leader].kill();
        control.wait(trial.time)?;
        cluster.members[leader].resume()?;
    }
    control.wait(LAST_ANSWERS_TIME)?;
    Ok(lists()? - lists_before)
}

async fn use_api(address: SocketAddr, tls: TlsConnector, counts: Arc<Counts>) -> Result<(), String> {
    let watching = Api::open(address, &tls).await?;
    let watches = try_join_all(WATCHED.map(|path| keep_watching(&watching, path, &counts)));
    let requests = keep_requesting(Rc::new(Api::open(address, &tls).await?), &counts);
    try_join(watches, requests).await.map(drop)
}

async fn keep_watching(api: &Api, path: &str, counts: &Counts) -> Result<(), String> {
    loop {
        let (status, _) = api.request(Method::GET, &format!("{path}?{WATCH_QUERY}"), String::new()).await?;
        counts.ended_watches.fetch_add(status.is_success().into(), Ordering::Relaxed);
        counts.server_errors.fetch_add(status.is_server_error().into(), Ordering::Relaxed);
        tokio::time::sleep(WATCH_PAUSE).await;
    }
}

/// Sends requests without waiting for their answers.
async fn keep_requesting(api: Rc<Api>, counts: &Arc<Counts>) -> Result<(), String> {
    let mut ticks = tokio::time::interval(REQUEST_INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    for step in 0..=usize::MAX {
        ticks.tick().await;
        tokio::task::spawn_local(request(Rc::clone(&api), step, Arc::clone(counts)));
    }
    Ok(())
}

async fn request(api: Rc<Api>, step: usize, counts: Arc<Counts>) {
    let path = format!("{CONFIG_MAPS_PATH}/map-{}", step / 2 % CONFIG_MAPS);
    let began = Instant::now();
    let answer = match step % 2 {
        0 => api.request(Method::PATCH, &path, format!(r#"{{"data": {{"step": "{step}"}}}}"#)).await,
        _ => api.request(Method::GET, &path, String::new()).await,
    };

    // A request without an answer counts as an error of the server.
    let has_failed = answer.map_or(true, |(status, _)| status.is_server_error());
    counts.answers.fetch_add(1, Ordering::Relaxed);
    counts.server_errors.fetch_add(has_failed.into(), Ordering::Relaxed);
    counts.longest_answer_milliseconds.fetch_max(began.elapsed().as_millis() as u64, Ordering::Relaxed);
}
