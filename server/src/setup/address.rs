//! Where a new member is reached, and where it listens.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs as _, UdpSocket};

use anyhow::{Context as _, bail};
use kvorum_authority::issuing::Subject;
use kvorum_base::golang::quote;
use kvorum_base::urls::{join_host_port, split_host_port};

const CLIENT_PORT: u16 = 2379;

pub struct Address {
    pub host: String,
    /// The port for members is the next one.
    client_port: u16,
    listens_at: IpAddr,
}

impl Address {
    /// Reads the value of `--address`. A member listens only at an IP address that is given, and for a name at all.
    pub fn parse(text: &str) -> anyhow::Result<Self> {
        let text = text.trim().trim_start_matches("https://").trim_end_matches('/');
        let invalid = || format!("--address {} is not HOST or HOST:PORT, as in 10.0.0.1", quote(text));
        let (host, client_port) = match split_host_port(text) {
            Some((host, port)) => (host, port.parse().ok().filter(|port| (1..u16::MAX).contains(port))),
            None => (text.trim_matches(['[', ']']), Some(CLIENT_PORT)),
        };
        let client_port = client_port.with_context(invalid)?;
        Subject::member(host).filter(|_| !host.starts_with('*')).with_context(invalid)?;

        if let Ok(address) = host.parse::<IpAddr>() {
            if address.is_unspecified() || TcpListener::bind((address, 0)).is_err() {
                bail!("--address {address} is no address of this machine. Behind NAT, give a host name");
            }
            return Ok(Self { client_port, ..address.into() });
        }
        let mut found = (host, 0).to_socket_addrs().with_context(|| format!("--address {}", quote(host)))?;
        let has_ipv4 = found.any(|found| found.is_ipv4());
        let listens_at = if has_ipv4 { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        Ok(Self { host: host.to_ascii_lowercase(), client_port, listens_at })
    }

    /// The only address at which other machines can reach this one.
    pub fn of_machine() -> anyhow::Result<Self> {
        only_one(kvorum_config::interface_addresses()).map(Self::from)
    }

    /// The address from which this machine connects to the first of these members that it has a route to.
    pub fn towards(members: &[String]) -> anyhow::Result<Self> {
        // Connecting a UDP socket sends nothing.
        let source = |target: SocketAddr| {
            let any: IpAddr =
                if target.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
            let socket = UdpSocket::bind((any, 0)).ok()?;
            socket.connect(target).and_then(|()| socket.local_addr()).ok()
        };
        let found = members.iter().flat_map(|member| member.to_socket_addrs()).flatten().find_map(source);
        let found = found.with_context(|| format!("this machine finds no route to {}", quote(members.join(", "))))?;
        Ok(found.ip().into())
    }

    pub fn peer_address(&self) -> String {
        join_host_port(&self.host, self.client_port + 1)
    }

    pub fn peer_url(&self) -> String {
        format!("https://{}", self.peer_address())
    }

    pub fn client_url(&self) -> String {
        format!("https://{}", join_host_port(&self.host, self.client_port))
    }

    /// The sockets for clients and for members.
    pub fn sockets(&self) -> [SocketAddr; 2] {
        [self.client_port, self.client_port + 1].map(|port| SocketAddr::new(self.listens_at, port))
    }

    /// Opens the member's ports, to find out that it can.
    pub fn bind(&self) -> anyhow::Result<Vec<TcpListener>> {
        let remedy = "Stop the program that does, or give another port in --address";
        let bind = |socket| TcpListener::bind(socket).with_context(|| format!("cannot listen at {socket}. {remedy}"));
        self.sockets().into_iter().map(bind).collect()
    }
}

impl From<IpAddr> for Address {
    fn from(address: IpAddr) -> Self {
        Self { host: address.to_canonical().to_string(), client_port: CLIENT_PORT, listens_at: address.to_canonical() }
    }
}

/// Chooses among the addresses of the machine's interfaces. IPv6 counts only on a machine without IPv4.
fn only_one(mut addresses: Vec<(String, IpAddr)>) -> anyhow::Result<IpAddr> {
    addresses.retain(|(_, address)| match address {
        IpAddr::V4(address) => !address.is_loopback() && !address.is_link_local(),
        IpAddr::V6(address) => !address.is_loopback() && !address.is_unicast_link_local(),
    });
    let has_ipv4 = addresses.iter().any(|(_, address)| address.is_ipv4());
    addresses.retain(|(_, address)| address.is_ipv4() == has_ipv4);
    match &addresses[..] {
        [(_, only)] => Ok(*only),
        [] => bail!("this machine has no network address. For a cluster on it alone, add --address 127.0.0.1"),
        several => {
            let choices = several.iter().map(|(interface, address)| format!("\n  --address {address}   ({interface})"));
            bail!("this machine has several addresses. Add the one for the cluster:{}", choices.collect::<String>())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_chosen_only_if_there_is_no_doubt() {
        let choice = |texts: &[&str]| {
            let addresses = texts.iter().map(|text| ("eth0".to_owned(), text.parse().expect("an address")));
            only_one(addresses.collect()).map_or_else(|error| error.to_string(), |address| address.to_string())
        };
        assert_eq!(choice(&["127.0.0.1", "::1", "fe80::1", "169.254.0.1", "2001:db8::1", "10.0.0.1"]), "10.0.0.1");
        assert_eq!(choice(&["127.0.0.1", "fe80::1", "2001:db8::1"]), "2001:db8::1");
        assert!(choice(&["10.0.0.1", "172.17.0.1"]).ends_with("10.0.0.1   (eth0)\n  --address 172.17.0.1   (eth0)"));
        assert!(choice(&["127.0.0.1"]).contains("no network address"));
    }

    #[test]
    fn the_flag_takes_a_host_with_or_without_a_port() {
        let peer_url = |text| Address::parse(text).map_or_else(|error| error.to_string(), |one| one.peer_url());
        assert_eq!(peer_url("127.0.0.1"), "https://127.0.0.1:2380");
        assert_eq!(peer_url(" https://LocalHost:4000/"), "https://localhost:4001");
        for text in ["", "127.0.0.1:0", "127.0.0.1:65535", "a b", "http://127.0.0.1", "*.example.org"] {
            assert!(peer_url(text).contains("is not HOST or HOST:PORT"), "{text}");
        }
        assert!(peer_url("0.0.0.0").contains("no address of this machine"));
    }
}
