//! Sends the pings that [`Keepalive`] asks for.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Instant;

use h2::{Ping, PingPong};
use tokio::time::Sleep;

use crate::pings::{Keepalive, KeepaliveConfig, KeepaliveStep};

/// Pings an idle client and closes the connection if it does not respond.
pub struct Pinger {
    /// h2 returns it only once.
    ping_pong: Option<PingPong>,
    timer: Pin<Box<Sleep>>,
    keepalive: Keepalive,
}

impl Pinger {
    /// `ping_pong` is that of the connection; without it, nothing is done.
    pub fn new(ping_pong: Option<PingPong>, config: &KeepaliveConfig) -> Self {
        Self {
            ping_pong,
            timer: Box::pin(tokio::time::sleep(config.interval)),
            keepalive: Keepalive::new(config, Instant::now()),
        }
    }

    /// Completes when the client no longer responds. `last_read` returns when data was last received.
    pub fn poll_unresponsive(&mut self, context: &mut Context<'_>, last_read: impl Fn() -> Instant) -> Poll<()> {
        let Some(ping_pong) = &mut self.ping_pong else { return Poll::Pending };
        while self.timer.as_mut().poll(context).is_ready() {
            let until = match self.keepalive.step(Instant::now(), last_read()) {
                KeepaliveStep::GiveUp => return Poll::Ready(()),
                KeepaliveStep::Wait(until) => until,
                KeepaliveStep::Ping(until) => {
                    // Any received data counts as an answer, so the pong to the previous ping may still be unread. If
                    // it has not arrived yet, the client already has a ping to answer.
                    drop(ping_pong.poll_pong(context));
                    drop(ping_pong.send_ping(Ping::opaque()));
                    until
                }
            };
            self.timer.as_mut().reset(until.into());
        }
        Poll::Pending
    }
}
