//! A member that listens on `0.0.0.0` and would advertise its default URL with `localhost` advertises the address of
//! the machine instead, as etcd does: that of the interface with the default route.

use std::net::{IpAddr, Ipv4Addr};

use super::{Config, DEFAULT_INITIAL_CLUSTER, DEFAULT_NAME, Notice};
use kvorum_base::urls::Url;
use kvorum_telemetry::log::{Level, Value as LogValue};

const DEFAULT_PEER_URL: &str = "http://localhost:2380";
const DEFAULT_CLIENT_URL: &str = "http://localhost:2379";

impl Config {
    /// `given_cluster` is the value of `--initial-cluster`. `find` is only called if the address is needed.
    pub(super) fn advertise_default_host(
        &mut self,
        given_cluster: &str,
        find: impl FnOnce() -> Option<Ipv4Addr>,
    ) -> Option<Notice> {
        let port = |listened: &[Url], advertised: &[Url], default: &str| {
            let is_default = matches!(advertised, [url] if url.as_str() == default);
            listened.first().filter(|url| is_default && url.host() == "0.0.0.0").and_then(Url::port)
        };
        let listen = &self.listen;
        let follows_urls = self.name != DEFAULT_NAME
            && given_cluster == DEFAULT_INITIAL_CLUSTER
            && !self.cluster.initial_cluster.is_empty();
        // An initial cluster that still had the default URL would contradict the newly advertised URL.
        let peer_port = port(&listen.listen_peer_urls, &listen.initial_advertise_peer_urls, DEFAULT_PEER_URL)
            .filter(|_| follows_urls || !self.cluster.initial_cluster.contains(DEFAULT_PEER_URL));
        let client_port = port(&listen.listen_client_urls, &listen.advertise_client_urls, DEFAULT_CLIENT_URL);
        let host = peer_port.or(client_port).and_then(|_| find())?;
        let urls = |port| vec![Url::parse(&format!("http://{host}:{port}")).expect("an address and a port")];
        if let Some(port) = client_port {
            self.listen.advertise_client_urls = urls(port);
        }
        if let Some(port) = peer_port {
            self.listen.initial_advertise_peer_urls = urls(port);
            if follows_urls {
                self.cluster.initial_cluster = self.named_urls();
            }
        }
        let fields = vec![("host", LogValue::Text(host.to_string()))];
        Some(Notice::new(Level::Info, "detected default host for advertise", fields))
    }
}

/// The first address of the interface with the default route. As in etcd, the address is only found on Linux.
pub(super) fn find() -> Option<Ipv4Addr> {
    address_of(default_interface(&std::fs::read_to_string("/proc/net/route").ok()?)?)
}

/// Of several default routes, etcd takes the last.
fn default_interface(routes: &str) -> Option<&str> {
    routes.lines().rev().find_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [interface, "00000000", _, _, _, _, _, "00000000", ..] => Some(interface),
        _ => None,
    })
}

fn address_of(interface: &str) -> Option<Ipv4Addr> {
    interface_addresses().into_iter().find_map(|(name, address)| match address {
        IpAddr::V4(address) if name == interface => Some(address),
        _ => None,
    })
}

/// The IP addresses of this machine's network interfaces that are up, each with the interface's name.
#[allow(unsafe_code)]
pub fn interface_addresses() -> Vec<(String, IpAddr)> {
    let mut list = std::ptr::null_mut();
    // SAFETY: the system's list is only read, and freed afterwards. The family of an address says which type it has.
    unsafe {
        if libc::getifaddrs(&raw mut list) != 0 {
            return Vec::new();
        }
        let entries = std::iter::successors(list.as_ref(), |entry| entry.ifa_next.as_ref());
        let found = entries.filter(|entry| entry.ifa_flags & libc::IFF_UP.cast_unsigned() != 0).filter_map(|entry| {
            let address: IpAddr = match i32::from(entry.ifa_addr.as_ref()?.sa_family) {
                libc::AF_INET => {
                    entry.ifa_addr.cast::<libc::sockaddr_in>().read_unaligned().sin_addr.s_addr.to_ne_bytes().into()
                }
                libc::AF_INET6 => entry.ifa_addr.cast::<libc::sockaddr_in6>().read_unaligned().sin6_addr.s6_addr.into(),
                _ => return None,
            };
            Some((std::ffi::CStr::from_ptr(entry.ifa_name).to_string_lossy().into_owned(), address))
        });
        let found = found.collect();
        libc::freeifaddrs(list);
        found
    }
}

#[cfg(test)]
mod tests {
    use super::super::arguments::Values;
    use super::super::flags::INITIAL_CLUSTER;
    use super::*;
    use kvorum_base::urls::join;

    /// Client URLs, peer URLs and initial cluster on a machine with the address 10.0.0.5.
    fn advertised(flags: &str) -> String {
        let mut values = Values::defaults();
        values.read_arguments(&flags.split(' ').map(str::to_owned).collect::<Vec<_>>()).expect("valid flags");
        let mut config = Config::from_values(&values, &Default::default(), Default::default()).expect("valid");
        config.advertise_default_host(&values.get(&INITIAL_CLUSTER), || Some(Ipv4Addr::new(10, 0, 0, 5)));
        let clients = &config.listen.advertise_client_urls;
        let peers = &config.listen.initial_advertise_peer_urls;
        format!("{} {} {}", join(clients), join(peers), config.cluster.initial_cluster).replace("http://", "")
    }

    #[test]
    fn only_default_urls_behind_the_wildcard_get_the_address_of_the_machine() {
        let clients = "--listen-client-urls=http://0.0.0.0:1 --advertise-client-urls=http://localhost";
        let peers = "--listen-peer-urls=http://0.0.0.0:2";
        for (flags, expected) in [
            (format!("{clients}:2379"), "10.0.0.5:1 localhost:2380 default=localhost:2380"),
            (format!("{clients}:1"), "localhost:1 localhost:2380 default=localhost:2380"),
            (format!("{peers} --name=a"), "localhost:2379 10.0.0.5:2 a=10.0.0.5:2"),
            (format!("{peers} --initial-cluster=default=http://m:2"), "localhost:2379 10.0.0.5:2 default=m:2"),
            (peers.to_owned(), "localhost:2379 localhost:2380 default=localhost:2380"),
        ] {
            assert_eq!(advertised(&flags), expected, "{flags}");
        }
    }

    #[test]
    fn the_address_is_that_of_the_default_route() {
        let routes = "Iface\tDestination\tGateway\tFlags\tRefCnt\tUse\tMetric\tMask\n\
                      eth0\t00000000\t0100000A\t0003\t0\t0\t0\t00000000\t0\t0\t0\n\
                      tun0\t00000000\t0100080A\t0003\t0\t0\t0\t00000080\t0\t0\t0\n";
        assert_eq!((default_interface(routes), default_interface("")), (Some("eth0"), None));
        let loopback = if cfg!(target_os = "linux") { "lo" } else { "lo0" };
        assert_eq!((address_of(loopback), address_of("none")), (Some(Ipv4Addr::LOCALHOST), None));
    }
}
