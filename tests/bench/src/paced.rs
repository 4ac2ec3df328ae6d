//! An open loop: puts or reads at a fixed rate, however slow the server is. A closed loop sends nothing while the
//! server stalls, so a stall of 100 ms costs it one slow sample per stream; here every put that is due during the stall
//! is late. The rate is far below what any measured server can do, so the latency is the server's and not that of a
//! queue. It never waits for a reply before it sends what is due.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;

use crate::control::Control;
use crate::load::{self, Tally};
use crate::requests::{self, PUT, RANGE, VALUE_BYTES};
use crate::server::Server;
use crate::streams::Channel;

pub const PUTS_PER_SECOND: u64 = 1000;
const CONNECTIONS: u64 = 10;
pub const KEYS: u64 = 10_000;
/// Has no common divisor with the number of keys, so all keys are visited.
const KEY_STEP: u64 = 7919;
/// A minute's calls at the usual rate: a server that is so far behind will not catch up.
const IN_FLIGHT_MAX: u64 = 60 * PUTS_PER_SECOND;

/// Puts of 256 bytes over 10,000 keys that begin with `name`, on 10 connections in turn.
pub fn spawn(
    server: &Server,
    control: &Arc<Control>,
    name: &'static str,
    token: Option<&str>,
) -> JoinHandle<Result<Tally, String>> {
    let body = move |number| requests::put_body(requests::key(name, number), requests::value(VALUE_BYTES, number));
    spawn_calls(server, control, PUTS_PER_SECOND, PUT, token, body)
}

/// Puts at another rate, over `keys` keys, or 10,000 if there are more.
pub fn spawn_at(
    server: &Server,
    control: &Arc<Control>,
    per_second: u64,
    name: &'static str,
    keys: u64,
    value_bytes: usize,
) -> JoinHandle<Result<Tally, String>> {
    let body =
        move |number| requests::put_body(requests::key(name, number % keys), requests::value(value_bytes, number));
    spawn_calls(server, control, per_second, PUT, None, body)
}

/// Linearizable reads of single keys that [`spawn`] puts, at the same rate.
pub fn spawn_reads(
    server: &Server,
    control: &Arc<Control>,
    name: &'static str,
    token: Option<&str>,
) -> JoinHandle<Result<Tally, String>> {
    spawn_calls(server, control, PUTS_PER_SECOND, RANGE, token, move |number| {
        requests::read_body(requests::key(name, number))
    })
}

/// Puts to 10,000 of the `keys` keys that begin with `name`, spread evenly over all of them.
pub fn spawn_spread_puts(
    server: &Server,
    control: &Arc<Control>,
    name: &'static str,
    keys: u64,
    value_bytes: usize,
) -> JoinHandle<Result<Tally, String>> {
    let body = move |number| {
        let key = requests::key(name, spread(number, keys));
        requests::put_body(key, requests::value(value_bytes, number))
    };
    spawn_calls(server, control, PUTS_PER_SECOND, PUT, None, body)
}

/// Linearizable reads of 10,000 single keys, halfway between those that [`spawn_spread_puts`] puts.
pub fn spawn_spread_reads(
    server: &Server,
    control: &Arc<Control>,
    name: &'static str,
    keys: u64,
) -> JoinHandle<Result<Tally, String>> {
    let between = move |number| (spread(number, keys) + keys / KEYS / 2) % keys;
    spawn_calls(server, control, PUTS_PER_SECOND, RANGE, None, move |number| {
        requests::read_body(requests::key(name, between(number)))
    })
}

fn spread(number: u64, keys: u64) -> u64 {
    number * keys / KEYS % keys
}

/// Calls with 10,000 bodies in turn, which `body` makes from their number.
pub fn spawn_calls(
    server: &Server,
    control: &Arc<Control>,
    per_second: u64,
    path: &'static str,
    token: Option<&str>,
    body: impl Fn(u64) -> Bytes + Send + 'static,
) -> JoinHandle<Result<Tally, String>> {
    let address = server.address();
    let token = token.map(str::to_owned);
    load::spawn_thread(control, move |control, tally| async move {
        let bodies: Vec<Bytes> = (0..KEYS).map(body).collect();
        let mut channels = Vec::new();
        for _ in 0..CONNECTIONS {
            let mut channel = Channel::open(address).await?;
            channel.token = token.as_deref().map(Rc::from);
            channels.push(channel);
        }
        let mut ticks = tokio::time::interval(Duration::from_secs(1) / per_second as u32);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Burst);
        let mut calls = JoinSet::new();
        let in_flight = Rc::new(Cell::new(0));
        for number in 0_u64.. {
            ticks.tick().await;
            while let Some(ended) = calls.try_join_next() {
                ended.map_err(|error| error.to_string())??;
            }
            if in_flight.get() >= IN_FLIGHT_MAX {
                return Err(format!("{IN_FLIGHT_MAX} calls are in flight"));
            }
            in_flight.set(in_flight.get() + 1);
            let channel = channels[(number % CONNECTIONS) as usize].clone();
            let body = bodies[(number * KEY_STEP % KEYS) as usize].clone();
            calls.spawn_local(call(channel, path, body, control.clone(), tally.clone(), in_flight.clone()));
        }
        Ok(())
    })
}

async fn call(
    channel: Channel,
    path: &'static str,
    body: Bytes,
    control: Arc<Control>,
    tally: Rc<RefCell<Tally>>,
    in_flight: Rc<Cell<u64>>,
) -> Result<(), String> {
    let started = Instant::now();
    let recording = control.recording();
    let call = channel.call(path, body);
    if recording { control.await_recorded(call).await } else { call.await }?;
    in_flight.set(in_flight.get() - 1);
    if recording {
        let mut tally = tally.borrow_mut();
        tally.latency.record(started.elapsed());
        tally.count += 1;
    }
    Ok(())
}
