//! Builds the initial cluster from SRV records (`--discovery-srv`): decides which record is this member, and names the
//! other members. Another crate looks up the records.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::addresses::{Resolve, ResolveError};
use kvorum_base::urls::{Scheme, Url};

/// How long resolving the hosts of all records may take.
const RESOLVE_TIME_MAX: Duration = Duration::from_secs(30);

/// Why the records of a service give no members.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoMembers {
    #[error("no such host")]
    NoRecords,
    #[error(transparent)]
    Unresolved(ResolveError),
    #[error("bootstrap at {url} from DNS for {service} has scheme mismatch with expected peer {own}")]
    SchemeMismatch { url: String, service: String, own: String },
    /// Time ran out before all records were resolved. After any other error the caller may try another service, but
    /// after this error the member must not start: it would bootstrap a cluster with only some of the members.
    #[error(
        "resolving the hosts in the SRV records of _{service} took longer than {time_max:?}, and {host} was not tried: \
         repair the name service, delete records of hosts that do not exist, or use --initial-cluster"
    )]
    TooSlow { service: String, time_max: Duration, host: String },
}

/// This member's name, and its advertised peer URLs keyed by their resolved addresses.
pub struct OwnAddresses<'a> {
    name: &'a str,
    urls: HashMap<SocketAddr, &'a Url>,
    time_max: Duration,
}

impl<'a> OwnAddresses<'a> {
    /// Resolves the hosts of the advertised URLs. Unix sockets without a host are skipped.
    pub fn resolve(name: &'a str, advertised: &'a [Url], resolver: &impl Resolve) -> Result<Self, ResolveError> {
        let with_host = advertised.iter().filter(|url| !url.host().is_empty());
        let urls = with_host.map(|url| Ok((resolver.resolve(&url.host_port(), Instant::now())?, url)));
        Ok(Self { name, urls: urls.collect::<Result<_, ResolveError>>()?, time_max: RESOLVE_TIME_MAX })
    }

    /// Turns the SRV records of one service, each a host and a port, into `name=URL` pairs as in `--initial-cluster`.
    /// `scheme` is the URL scheme of the service.
    ///
    /// The record that resolves to an address of this member gets this member's name; the other records are numbered.
    /// Unusable records are skipped. If no record is left, the error is the reason for the last skip.
    pub fn members(
        &self,
        service: &str,
        scheme: Scheme,
        records: &[(String, u16)],
        resolver: &impl Resolve,
    ) -> Result<Vec<String>, NoMembers> {
        let mut members = Vec::new();
        let mut unnamed = 0;
        let mut last = NoMembers::NoRecords;
        let began = Instant::now();

        for (host, port) in records {
            if began.elapsed() > self.time_max {
                return Err(NoMembers::TooSlow {
                    service: service.to_owned(),
                    time_max: self.time_max,
                    host: host.clone(),
                });
            }

            let address = match resolver.resolve(&format!("{host}:{port}"), Instant::now()) {
                Ok(address) => address,
                Err(error) => {
                    last = NoMembers::Unresolved(error);
                    continue;
                }
            };

            let own = self.urls.get(&address);
            // If this member has no name, it gets a number like the others.
            let name = match own.filter(|_| !self.name.is_empty()) {
                Some(_) => self.name.to_owned(),
                None => {
                    unnamed += 1;
                    (unnamed - 1).to_string()
                }
            };

            let url = format!("{}://{host}:{port}", scheme.as_str());
            match own.filter(|own| own.scheme() != scheme) {
                Some(own) => {
                    last = NoMembers::SchemeMismatch { url, service: service.to_owned(), own: own.to_string() }
                }
                None => members.push(format!("{name}={url}")),
            }
        }

        if members.is_empty() { Err(last) } else { Ok(members) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scripted::Names;

    const NAMES: Names = Names(&[
        ("a.org:2380", "10.0.0.1:2380"),
        ("a:2380", "10.0.0.1:2380"),
        ("b.org:2380", "10.0.0.2:2380"),
        ("c.org:2380", "10.0.0.3:2380"),
    ]);

    fn members(name: &str, advertised: &str, scheme: Scheme, hosts: &[&str]) -> Result<Vec<String>, String> {
        let advertised = [Url::parse(advertised).expect("a valid URL")];
        let records: Vec<(String, u16)> = hosts.iter().map(|host| ((*host).to_owned(), 2380)).collect();
        let own = OwnAddresses::resolve(name, &advertised, &NAMES).map_err(|error| error.to_string())?;
        let found = own.members("etcd-server", scheme, &records, &NAMES);
        assert!(!matches!(found, Err(NoMembers::TooSlow { .. })), "{found:?}");
        found.map_err(|error| error.to_string())
    }

    #[test]
    fn slow_names_are_an_error_and_not_a_smaller_cluster() {
        const TIME_MAX: Duration = Duration::from_millis(50);
        struct Slow;
        impl Resolve for Slow {
            fn resolve(&self, host_port: &str, deadline: Instant) -> Result<SocketAddr, ResolveError> {
                std::thread::sleep(TIME_MAX * 2);
                NAMES.resolve(host_port, deadline)
            }
        }
        let own = OwnAddresses { name: "me", urls: HashMap::new(), time_max: TIME_MAX };
        let records = ["a.org", "b.org"].map(|host| (host.to_owned(), 2380));
        let found = own.members("etcd-server", Scheme::Http, &records, &Slow);
        let Err(error @ NoMembers::TooSlow { .. }) = &found else { panic!("{found:?}") };
        let reason = error.to_string();
        assert!(reason.contains("longer than 50ms") && reason.contains("--initial-cluster"), "{reason}");
    }

    #[test]
    fn the_record_with_an_own_address_gets_the_members_name() {
        let all = ["b.org", "a.org", "missing.org", "c.org"];
        let found = members("me", "http://a:2380", Scheme::Http, &all).expect("records exist");
        assert_eq!(found, ["0=http://b.org:2380", "me=http://a.org:2380", "1=http://c.org:2380"]);
        let unnamed = members("", "http://a:2380", Scheme::Http, &all).expect("records exist");
        assert_eq!(unnamed, ["0=http://b.org:2380", "1=http://a.org:2380", "2=http://c.org:2380"]);
    }

    #[test]
    fn unusable_records_are_an_error_only_if_no_other_is_left() {
        let wrong = "bootstrap at https://a.org:2380 from DNS for etcd-server has scheme mismatch with expected peer \
                     http://a:2380";
        assert_eq!(members("me", "http://a:2380", Scheme::Https, &["a.org"]), Err(wrong.to_owned()));
        let others = members("me", "http://a:2380", Scheme::Https, &["a.org", "b.org"]);
        assert_eq!(others, Ok(vec!["0=https://b.org:2380".to_owned()]));
        for (advertised, host) in [("http://a:2380", "missing.org"), ("http://missing.org:2380", "a.org")] {
            let error = members("me", advertised, Scheme::Http, &[host]).expect_err(advertised);
            assert_eq!(error, "lookup missing.org:2380: no such host");
        }
    }
}
