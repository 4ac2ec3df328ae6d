//! Opens TCP connections, for members, proxies and clients alike. An address that does not answer delays the next one
//! of the same host only briefly (RFC 8305).

use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{Instant, sleep};

/// How long an attempt runs alone before the next address is tried too; the same as in Go.
const FALLBACK_DELAY: Duration = Duration::from_millis(300);

/// Connects to the address of a host that accepts first. As in Go, an empty host and a wildcard address mean this
/// machine. Callers must set a timeout.
pub async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    connect_from(None, host, port).await
}

/// Like [`connect`], from a local address if there is one. Addresses of the other family are left out then.
pub async fn connect_from(local: Option<IpAddr>, host: &str, port: u16) -> io::Result<TcpStream> {
    let found = super::addresses(if host.is_empty() { "::" } else { host }, port).await?;
    let mut addresses = in_order_of_attempts(found);
    if let Some(local) = local {
        addresses.retain(|address| address.is_ipv4() == local.is_ipv4());
        if addresses.is_empty() {
            let text = format!("{host} has no address that can be reached from {local}");
            return Err(io::Error::new(io::ErrorKind::AddrNotAvailable, text));
        }
    }
    race(addresses.into_iter().map(|address| attempt(local, address))).await
}

/// Replaces wildcards by loopback addresses, and alternates between the families, beginning with the resolver's choice.
fn in_order_of_attempts(found: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let mut addresses = Vec::new();
    for address in found {
        if !address.ip().is_unspecified() {
            addresses.push(address);
            continue;
        }
        addresses.push((Ipv4Addr::LOCALHOST, address.port()).into());
        if address.is_ipv6() {
            addresses.push((Ipv6Addr::LOCALHOST, address.port()).into());
        }
    }
    let prefers_ipv4 = addresses.first().is_some_and(SocketAddr::is_ipv4);
    let (preferred, others): (Vec<_>, Vec<_>) = addresses.iter().partition(|address| address.is_ipv4() == prefers_ipv4);
    (0..addresses.len()).flat_map(|place| [preferred.get(place), others.get(place)]).flatten().copied().collect()
}

async fn attempt(local: Option<IpAddr>, address: SocketAddr) -> io::Result<TcpStream> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    if let Some(local) = local {
        socket.bind(SocketAddr::new(local, 0))?;
    }
    socket.connect(address).await
}

/// Starts each attempt when another one fails, or [`FALLBACK_DELAY`] after the last one began. Returns the first
/// success and drops the others. If all fail, the error is that of the first address.
async fn race<T, F: Future<Output = io::Result<T>>>(attempts: impl Iterator<Item = F>) -> io::Result<T> {
    let mut waiting = attempts.enumerate();
    let mut running = Vec::new();
    let mut first_error = None;
    let mut delay = pin!(sleep(FALLBACK_DELAY));
    loop {
        let next = waiting.next().map(|(place, attempt)| (place, Box::pin(attempt)));
        let has_started = next.is_some();
        running.extend(next);
        if running.is_empty() {
            return Err(first_error.unwrap_or_else(|| io::Error::new(io::ErrorKind::NotFound, "no such host")));
        }
        delay.as_mut().reset(Instant::now() + FALLBACK_DELAY);
        let ended = poll_fn(|context| {
            for index in 0..running.len() {
                if let Poll::Ready(outcome) = running[index].1.as_mut().poll(context) {
                    return Poll::Ready(Some((running.remove(index).0, outcome)));
                }
            }
            if has_started { delay.as_mut().poll(context).map(|()| None) } else { Poll::Pending }
        });
        match ended.await {
            Some((_, Ok(connected))) => return Ok(connected),
            Some((0, Err(error))) => first_error = Some(error),
            Some((_, Err(_))) | None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each attempt takes so many milliseconds and then succeeds or fails. Returns the place of the attempt that
    /// decided, and when.
    async fn outcome(attempts: &[(u64, bool)]) -> (Result<usize, String>, u128) {
        let began = Instant::now();
        let attempts = attempts.iter().enumerate().map(async |(place, &(milliseconds, succeeds))| {
            sleep(Duration::from_millis(milliseconds)).await;
            if succeeds { Ok(place) } else { Err(io::Error::other(place.to_string())) }
        });
        (race(attempts).await.map_err(|error| error.to_string()), began.elapsed().as_millis())
    }

    #[tokio::test(start_paused = true)]
    async fn the_next_address_is_tried_after_a_failure_or_a_short_silence() {
        const SILENT: (u64, bool) = (127_000, false);
        assert_eq!(outcome(&[(200, true), (1, true)]).await, (Ok(0), 200));
        assert_eq!(outcome(&[(10, false), (1, true)]).await, (Ok(1), 11));
        assert_eq!(outcome(&[SILENT, SILENT, (1, true)]).await, (Ok(2), 601));
        assert_eq!(outcome(&[(900, true), SILENT, (1, false)]).await, (Ok(0), 900), "a slow attempt continues");
        assert_eq!(outcome(&[(400, false), (1, false), (500, false)]).await, (Err("0".to_owned()), 801));
        assert_eq!(outcome(&[]).await, (Err("no such host".to_owned()), 0));
    }

    #[test]
    fn families_alternate_and_wildcards_are_this_machine() {
        let list = |text: &str| text.split(' ').map(|address| address.parse().expect("an address")).collect::<Vec<_>>();
        for (found, tried) in [
            ("[a::1]:1 [a::2]:1 [a::3]:1 192.0.2.1:1", "[a::1]:1 192.0.2.1:1 [a::2]:1 [a::3]:1"),
            ("192.0.2.1:1 192.0.2.2:1 [a::1]:1", "192.0.2.1:1 [a::1]:1 192.0.2.2:1"),
            ("0.0.0.0:1", "127.0.0.1:1"),
            ("[::]:1", "127.0.0.1:1 [::1]:1"),
        ] {
            assert_eq!(in_order_of_attempts(list(found)), list(tried));
        }
    }
}
