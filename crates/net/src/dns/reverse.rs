//! Finds all names of an address like Go's `LookupAddr`: in `/etc/hosts`, and otherwise at the name servers.

use std::net::IpAddr;

use crate::dns::NameServers;

const HOSTS: &str = "/etc/hosts";

/// The names of an address, without a dot at their end; none if the lookup fails. Reading the system's files blocks.
pub async fn names_of(address: IpAddr) -> Vec<String> {
    let names = names_in_hosts(&String::from_utf8_lossy(&std::fs::read(HOSTS).unwrap_or_default()), address);
    if names.is_empty() { NameServers::system().names(address).await.unwrap_or_default() } else { names }
}

fn names_in_hosts(hosts: &str, address: IpAddr) -> Vec<String> {
    let mut names = Vec::new();
    for line in hosts.lines() {
        let mut words = line.split('#').next().unwrap_or_default().split_ascii_whitespace();
        let listed = words.next().and_then(|word| word.split('%').next()?.parse::<IpAddr>().ok());
        if listed.is_some_and(|listed| listed.to_canonical() == address) {
            names.extend(words.map(|name| name.trim_end_matches('.').to_owned()));
        }
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_on_every_line_of_an_address_counts() {
        let hosts =
            "10.0.0.1 a b.example. # c\n#10.0.0.1 d\n10.0.0.11 e\n\n 10.0.0.1\tf\r\n::ffff:10.0.0.1 g\n0:0::1 h\n";
        assert_eq!(names_in_hosts(hosts, [10, 0, 0, 1].into()), ["a", "b.example", "f", "g"]);
        assert_eq!(names_in_hosts(hosts, "::1".parse().expect("an address")), ["h"]);
    }
}
