//! The parameters of an attack, and the loop that runs it until the end.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio_rustls::TlsConnector;

use super::frames::Wire;

/// Pause between two rounds of an attack, so that the cores are left to the server and its client.
pub const PAUSE: Duration = Duration::from_millis(2);

/// What an attacker needs to know.
#[derive(Clone)]
pub struct Assault {
    pub address: SocketAddr,
    /// The TLS port, if the attack needs one.
    pub secured: Option<(SocketAddr, TlsConnector)>,
    pub ended: Arc<AtomicBool>,
    pub attempts: Arc<AtomicU64>,
}

impl Assault {
    pub fn is_running(&self) -> bool {
        !self.ended.load(Ordering::Relaxed)
    }

    pub fn count(&self, attempts: u64) {
        self.attempts.fetch_add(attempts, Ordering::Relaxed);
    }

    /// Runs rounds on one connection after the other. `round` gets the number of the round on its connection and
    /// returns the attempts it made; after an error, the next round uses a new connection.
    pub fn rounds(&self, window_bytes: u32, mut round: impl FnMut(&mut Wire, u32) -> io::Result<u64>) {
        while self.is_running() {
            let Ok(mut wire) = Wire::connect(self.address, window_bytes) else {
                std::thread::sleep(PAUSE);
                continue;
            };
            for number in 0.. {
                if !self.is_running() {
                    return;
                }
                match round(&mut wire, number) {
                    Ok(attempts) => self.count(attempts),
                    Err(_) => break,
                }
                std::thread::sleep(PAUSE);
            }
        }
    }

    /// Keeps connections open until the end of the attack.
    pub fn hold(&self) {
        while self.is_running() {
            std::thread::sleep(PAUSE);
        }
    }
}
