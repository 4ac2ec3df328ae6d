//! Tests that every state of a connection has a deadline, and that a connection that works is kept. The real pool and
//! HTTP/2 run over the links of [`super::network`].

use std::future::poll_fn;
use std::time::Duration;

use bytes::Bytes;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::network::{ANSWER, ANSWER_LARGE, Flow, HANG, LARGE_BYTES, Network, WATCH};
use super::{below, for_each_seed, pause_below};
use crate::transport::{CallHead, Failure, Http2};
use crate::{Config, Transport, method};

const SECOND: Duration = Duration::from_secs(1);
const MILLISECOND: Duration = Duration::from_millis(1);

fn any<T: Copy>(choices: &[T]) -> T {
    choices[below(choices.len())]
}

fn start() -> (Network, Http2) {
    (Network::start(), Http2::start(&Config::new("member:2379")).unwrap())
}

fn head(deadline: Option<Instant>) -> CallHead {
    CallHead { path: method::RANGE.path, token: None, require_leader: false, deadline, endpoint: None, may_move: false }
}

async fn call(transport: &Http2, command: u8, bytes: usize, limit: Duration) -> Result<Bytes, Failure> {
    transport.unary(head(Some(Instant::now() + limit)), vec![command; bytes].into()).await
}

/// Whether a call is answered within `limit`. The limit is either the call's deadline, or the caller drops the call.
async fn is_answered(transport: &Http2, command: u8, limit: Duration, drops_call: bool) -> bool {
    let deadline = if drops_call { 60 * SECOND } else { limit };
    timeout(limit + MILLISECOND, call(transport, command, 1, deadline)).await.is_ok_and(|answer| answer.is_ok())
}

/// Opens a watch, and reads it in a task that ends with the watch.
async fn watch(transport: &Http2) -> JoinHandle<()> {
    let (mut send, mut receive) = transport.stream(head(None)).await.unwrap();
    send.send(vec![WATCH].into()).unwrap();
    tokio::spawn(async move {
        while let Ok(Some(_)) = poll_fn(|context| receive.poll_receive(context)).await {}
        drop(send);
    })
}

fn any_event_interval() -> Option<Duration> {
    any(&[None, Some(100 * MILLISECOND), Some(2 * SECOND), Some(8 * SECOND)])
}

/// Makes one direction or both fail for good.
fn cut(directions: &mut [Flow; 2]) {
    for direction in any(&[&[0][..], &[0], &[1], &[0, 1]]) {
        directions[*direction] = any(&[Flow::Dropped, Flow::Blocked]);
    }
}

#[test]
fn calls_work_again_after_any_late_lost_or_one_way_traffic() {
    for_each_seed(async || {
        let (network, transport) = start();
        transport.ready().await.unwrap();
        for _ in 0..4 {
            let watch = if below(4) > 0 { Some(watch(&transport).await) } else { None };
            let (limit, drops_calls) = (any(&[100 * MILLISECOND, SECOND, 5 * SECOND]), below(2) == 0);

            // Late traffic and calls that hang put the connection into any state, and may spend its pings.
            let mut held_until = Instant::now();
            for _ in 0..below(5) {
                network.state().event_interval = any_event_interval();
                held_until = held_until.max(Instant::now() + below(3_000) as u32 * MILLISECOND);
                let held = Flow::HeldUntil(held_until);
                network.state().links.last_mut().unwrap().directions[below(2)] = held;
                is_answered(&transport, any(&[ANSWER, HANG]), limit, drops_calls).await;
                pause_below(2_000).await;
            }
            if below(4) == 0 {
                network.state().links.last_mut().unwrap().should_drain = true;
            }

            // A packet that is held still arrives, and may be a pong.
            let cut_at = held_until.max(Instant::now());
            network.state().links.iter_mut().for_each(|link| cut(&mut link.directions));
            if below(3) == 0 {
                call(&transport, ANSWER, LARGE_BYTES, MILLISECOND).await.unwrap_err();
            }

            // Up to 5 s until a ping is allowed, 5 s for the pong, and one call that still got the old connection.
            while !is_answered(&transport, ANSWER, limit, drops_calls).await {
                assert!(cut_at.elapsed() < 11 * SECOND + limit, "no call with a limit of {limit:?} works");
                pause_below(200).await;
            }

            network.state().event_interval = None;
            if let Some(watch) = watch {
                let silent_since = cut_at.max(Instant::now());
                timeout_at(silent_since + 16 * SECOND, watch)
                    .await
                    .expect("a silent watch on a dead connection ends")
                    .unwrap();
            }
        }
        assert!(!network.state().has_too_many_pings);
    });
}

#[test]
fn calls_work_within_eleven_seconds_although_events_arrive_after_the_ping() {
    for_each_seed(async || {
        let (network, transport) = start();
        let _watch = watch(&transport).await;
        sleep(SECOND).await;
        network.state().event_interval = any_event_interval();
        network.state().links[0].directions[0] = Flow::Dropped;

        let cut_at = Instant::now();
        while !is_answered(&transport, ANSWER, 5 * SECOND, false).await {
            assert!(cut_at.elapsed() < 10_500 * MILLISECOND, "no call works");
            sleep(200 * MILLISECOND).await;
        }
    });
}

#[test]
fn a_busy_watch_on_a_one_way_link_ends_without_any_call() {
    for_each_seed(async || {
        let (network, transport) = start();
        let watch = watch(&transport).await;
        network.state().event_interval = Some(any(&[SECOND, 8 * SECOND]));
        pause_below(20_000).await;
        network.state().links[0].directions[0] = Flow::Dropped;
        timeout(601 * SECOND, watch).await.unwrap().unwrap();
    });
}

#[test]
fn an_attempt_to_connect_ends_in_any_state() {
    for_each_seed(async || {
        let (network, transport) = start();
        cut(&mut network.state().next_link.directions);
        pause_below(12_000).await;
        network.state().next_link.directions = [Flow::Open; 2];

        let repaired_at = Instant::now();
        while !is_answered(&transport, ANSWER, SECOND, false).await {
            assert!(repaired_at.elapsed() < 7 * SECOND, "no call works");
        }
    });
}

#[test]
fn a_slow_link_loses_no_call() {
    for_each_seed(async || {
        let (network, transport) = start();
        let slow = Flow::BytesPerSecond(any(&[10_000, 30_000, 100_000]));
        network.state().next_link.directions = [slow; 2];
        network.state().event_interval = any_event_interval();
        let watch = watch(&transport).await;
        pause_below(12_000).await;

        let (command, bytes) = any(&[(ANSWER_LARGE, 1), (ANSWER, LARGE_BYTES)]);
        let other_calls = async {
            loop {
                is_answered(&transport, ANSWER, any(&[100 * MILLISECOND, 5 * SECOND]), below(2) == 0).await;
                pause_below(2_000).await;
            }
        };
        tokio::select! {
            biased;
            answer = call(&transport, command, bytes, 600 * SECOND) => drop(answer.unwrap()),
            () = other_calls => {}
        }
        assert!(!watch.is_finished() && !network.state().has_too_many_pings);
    });
}

#[test]
fn a_server_that_answers_pings_late_and_calls_never_keeps_its_connection() {
    for_each_seed(async || {
        let (network, transport) = start();
        transport.ready().await.unwrap();
        let _watch = if below(3) == 0 { Some(watch(&transport).await) } else { None };
        let limit = any(&[10 * MILLISECOND, 500 * MILLISECOND, 5 * SECOND]);
        for _ in 0..12 {
            let held = Flow::HeldUntil(Instant::now() + any(&[0, 0, 4]) * SECOND);
            let direction = below(2);
            network.state().links[0].directions[direction] = held;
            assert!(!is_answered(&transport, HANG, limit, below(2) == 0).await);
            sleep(4 * SECOND).await;
            pause_below(4_000).await;
        }
        assert_eq!(network.state().links.len(), 1);
        assert!(!network.state().has_too_many_pings);
    });
}
