//! What consoles cost a cluster, and how soon one opens on a large store. etcd has no console.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;

use super::Case;
use crate::cluster::Cluster;
use crate::console::{self, POLL_INTERVAL};
use crate::control::Control;
use crate::figures::{Figure, Row};
use crate::json::JsonClient;
use crate::load;
use crate::requests::{self, PUT};
use crate::server::Server;
use crate::streams::Channel;
use crate::trial::{Running, Trial};

const CONSOLES: u32 = 100;

/// More than the members' lists of prefixes and keys hold.
const PREFIXES: u64 = 200;
const PUT_INTERVAL: Duration = Duration::from_millis(100);

/// The charts show a minute; answers are shorter until it has passed.
const CHART_TIME: Duration = Duration::from_secs(60);

/// Longer than members share an answer.
const OPENING_INTERVAL: Duration = Duration::from_millis(1_100);
const FOLDER: &str = "many/";

pub const HUNDRED: Case =
    Case { name: "consoles", about: "three members with a hundred open consoles", floor: false, run: hundred };

pub const LARGE_STORE: Case =
    Case { name: "console-keys", about: "the console opens on a large store", floor: false, run: large_store };

fn hundred(trial: &Trial) -> Result<Vec<Row>, String> {
    let cluster = Cluster::start(trial)?;
    let control = Arc::new(Control::default());
    let quiet = Trial { time: CHART_TIME, ..trial.clone() };
    let without = quiet.record(&cluster, &control, vec![write_slowly(&cluster, &control)])?;

    let address = cluster.members[0].address();
    let control = Arc::new(Control::default());
    let consoles = load::spawn_thread(&control, move |_, _| async move {
        let open = async |number| {
            tokio::time::sleep(POLL_INTERVAL * number / CONSOLES).await;
            console::keep_open(address).await
        };
        try_join_all((0..CONSOLES).map(open)).await.map(drop)
    });
    let with = trial.record(&cluster, &control, vec![write_slowly(&cluster, &control), consoles])?;
    Ok(vec![
        Row::new("three members without consoles").with(Figure::CoreShare, without.core_share()),
        Row::new(HUNDRED.about).with(Figure::CoreShare, with.core_share()),
    ])
}

/// Gives every member something to show.
fn write_slowly(cluster: &Cluster, control: &Arc<Control>) -> Running {
    let addresses: Vec<_> = cluster.members.iter().map(Server::address).collect();
    load::spawn_thread(control, move |_, _| async move {
        let channels = try_join_all(addresses.into_iter().map(Channel::open)).await?;
        for (number, channel) in (0..PREFIXES).cycle().zip(channels.iter().cycle()) {
            let key = requests::key(&format!("/registry/kind{number}/"), 0);
            channel.call(PUT, requests::put_body(key, "1".into())).await?;
            tokio::time::sleep(PUT_INTERVAL).await;
        }
        Ok(())
    })
}

fn large_store(trial: &Trial) -> Result<Vec<Row>, String> {
    let server = trial.start()?;
    let empty = open_repeatedly(trial, &server, 0)?;
    trial.fill(&server, requests::fill(FOLDER, trial.keys, 1))?;
    Ok(vec![empty, open_repeatedly(trial, &server, trial.keys)?])
}

fn open_repeatedly(trial: &Trial, server: &Server, keys: u64) -> Result<Row, String> {
    let address = server.address();
    let control = Arc::new(Control::default());
    let running = load::spawn_thread(&control, move |control, tally| async move {
        loop {
            let started = Instant::now();
            let mut client = JsonClient::open(address).await?;
            console::show_now(&mut client, true).await?;
            console::show_key(&mut client, FOLDER).await?;
            if control.recording() {
                tally.borrow_mut().record(started.elapsed());
            }
            tokio::time::sleep(OPENING_INTERVAL).await;
        }
    });
    let label = format!("the calls for \"Now\", the tree, a folder and a key, with {keys} keys");
    Ok(trial.record(server, &control, vec![running])?.latency_row(label, 0).without(Figure::PerSecond))
}
