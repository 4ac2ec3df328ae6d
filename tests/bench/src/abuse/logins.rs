//! Logins with wrong passwords, sent as fast as they are answered, with several hundred in flight.

use std::time::Duration;

use bytes::Bytes;
use tokio::task::{JoinSet, LocalSet};

use super::assault::{Assault, PAUSE};
use crate::cases::auth;
use crate::streams::Channel;
use crate::{load, wire};

/// The user of the well-behaved client, who has logged in before.
pub const USER: &str = "app";
const CONNECTIONS: usize = 8;
/// Logins in flight on each connection.
const IN_FLIGHT: usize = 50;
/// How long to wait for the answer to a login.
const TIMEOUT: Duration = Duration::from_secs(5);

pub fn flood(assault: &Assault) {
    let runtime = load::runtime().expect("the machine can start a runtime");
    let body = wire::frame(&auth::login(USER, "incorrect"));
    LocalSet::new().block_on(&runtime, async {
        let mut connections = JoinSet::new();
        for _ in 0..CONNECTIONS {
            connections.spawn_local(connection(assault.clone(), body.clone()));
        }
        while assault.is_running() {
            tokio::time::sleep(PAUSE).await;
        }
    });
}

/// Repeats logins on one connection after the other.
async fn connection(assault: Assault, body: Bytes) {
    loop {
        if let Ok(channel) = Channel::open(assault.address).await {
            let mut logins = JoinSet::new();
            for _ in 0..IN_FLIGHT {
                logins.spawn_local(log_in(assault.clone(), channel.clone(), body.clone()));
            }
            // A login task ends only if its connection has failed.
            logins.join_next().await;
        }
        tokio::time::sleep(PAUSE).await;
    }
}

async fn log_in(assault: Assault, channel: Channel, body: Bytes) {
    loop {
        match tokio::time::timeout(TIMEOUT, channel.call(auth::AUTHENTICATE, body.clone())).await {
            Ok(Err(text)) if !(text.contains("authentication failed") || text.contains("too many requests")) => return,
            Ok(_) | Err(_) => assault.count(1),
        }
    }
}
