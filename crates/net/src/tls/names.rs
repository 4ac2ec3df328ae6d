//! Checks whether a certificate has an allowed name, and whether it matches the address its owner connects from: etcd's
//! `AllowedCN`, `AllowedHostname` and `checkCertSAN`.

use std::net::{IpAddr, SocketAddr};

use crate::certificate::CertificateFields;
use crate::lookup::{Lookups, resolve};
use tokio::task::JoinSet;

use kvorum_base::golang::quote;

/// The names of which a certificate must have one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AllowedNames {
    Any,
    CommonNames(Vec<String>),
    Hostnames(Vec<String>),
}

impl AllowedNames {
    pub fn allows(&self, certificate: &CertificateFields) -> bool {
        match self {
            AllowedNames::Any => true,
            AllowedNames::CommonNames(names) => names.contains(&certificate.common_name),
            AllowedNames::Hostnames(names) => names.iter().any(|name| certificate.is_for_host(name)),
        }
    }
}

/// The lookups for certificates. Others choose these names, so they share no limit with those that we connect to.
struct Resolver {
    hosts: Lookups<IpAddr, Vec<String>>,
    addresses: Lookups<String, Vec<SocketAddr>>,
}

static SYSTEM: Resolver = Resolver { hosts: Lookups::new(reverse_lookup), addresses: Lookups::new(resolve) };

/// Concurrent lookups for one certificate; its further names wait.
const CERTIFICATE_LOOKUPS_MAX: usize = 32;

/// Checks whether a certificate matches the address its owner connects from. A certificate without IP addresses and DNS
/// names matches every address. DNS names are compared with all names of the address, and looked up
/// themselves. The error text is etcd's.
pub async fn check_address(fields: &CertificateFields, address: IpAddr) -> Result<(), String> {
    let address = address.to_canonical();
    if fields.ip_addresses.contains(&address) || (fields.ip_addresses.is_empty() && fields.dns_names.is_empty()) {
        return Ok(());
    }
    if fields.dns_names.is_empty() {
        let valid = fields.ip_addresses.iter().map(IpAddr::to_string).collect::<Vec<_>>().join(", ");
        return Err(format!("x509: certificate is valid for {valid}, not {address}"));
    }
    if do_names_match_address(&SYSTEM, address, &fields.dns_names).await {
        return Ok(());
    }
    let names = fields.dns_names.iter().map(quote).collect::<Vec<_>>().join(" ");
    Err(format!("tls: {} does not match any of DNSNames [{names}]", quote(address.to_string())))
}

/// The first match decides: members often share a certificate, which then also names those that are gone.
async fn do_names_match_address(resolver: &'static Resolver, address: IpAddr, names: &[String]) -> bool {
    let mut checks = JoinSet::new();
    let patterns = names.to_vec();
    checks.spawn(async move {
        let matches = |host: &String| {
            patterns.iter().any(|name| if name.starts_with("*.") { host.ends_with(&name[1..]) } else { name == host })
        };
        resolver.hosts.find(address).await.is_ok_and(|hosts| hosts.iter().any(matches))
    });
    let mut names = names.iter().filter(|name| !name.starts_with("*.")).cloned();
    loop {
        for name in names.by_ref().take(CERTIFICATE_LOOKUPS_MAX - checks.len()) {
            checks.spawn(async move {
                let found = resolver.addresses.find(name).await;
                found.is_ok_and(|found| found.iter().any(|found| found.ip().to_canonical() == address))
            });
        }
        match checks.join_next().await {
            Some(Ok(true)) => return true,
            Some(_) => {}
            None => return false,
        }
    }
}

/// Finds all names of an address, and blocks. The C library would return only the first.
fn reverse_lookup(address: IpAddr) -> std::io::Result<Vec<String>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    Ok(runtime.block_on(crate::dns::names_of(address)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn addresses_are_compared_as_etcd_does() {
        let here = IpAddr::from([127, 0, 0, 1]);
        let fields = |names: &[&str], addresses: &[[u8; 4]]| CertificateFields {
            dns_names: names.iter().map(|name| (*name).to_owned()).collect(),
            ip_addresses: addresses.iter().map(|address| IpAddr::from(*address)).collect(),
            ..CertificateFields::default()
        };
        for (names, addresses, error) in [
            (&[][..], &[][..], None),
            (&[], &[[127, 0, 0, 1]], None),
            (&["elsewhere.invalid"], &[[127, 0, 0, 1]], None),
            (&["localhost"], &[], None),
            (&["localhost"], &[[10, 0, 0, 1]], None),
            (
                &[],
                &[[10, 0, 0, 1], [10, 0, 0, 2]],
                Some("x509: certificate is valid for 10.0.0.1, 10.0.0.2, not 127.0.0.1"),
            ),
            (
                &["elsewhere.invalid", "*.invalid"],
                &[],
                Some(r#"tls: "127.0.0.1" does not match any of DNSNames ["elsewhere.invalid" "*.invalid"]"#),
            ),
        ] {
            let checked = check_address(&fields(names, addresses), here).await;
            assert_eq!(checked.err().as_deref(), error, "{names:?} {addresses:?}");
        }
        let mapped = IpAddr::from([0, 0, 0, 0, 0, 0xffff, 0x7f00, 1]);
        assert_eq!(check_address(&fields(&[], &[[127, 0, 0, 1]]), mapped).await, Ok(()));
    }

    #[tokio::test]
    async fn a_wildcard_may_match_any_name_of_an_address() {
        static RESOLVER: Resolver = Resolver {
            hosts: Lookups::new(|_| Ok(vec!["localhost".to_owned(), "m1.members".to_owned()])),
            addresses: Lookups::new(|_| Ok(Vec::new())),
        };
        for (name, matches) in [("*.members", true), ("m1.members", true), ("*.embers", false), ("*.others", false)] {
            assert_eq!(do_names_match_address(&RESOLVER, [127, 0, 0, 1].into(), &[name.to_owned()]).await, matches);
        }
    }

    #[tokio::test]
    async fn a_matching_name_does_not_wait_for_lookups_without_an_answer() {
        fn block() -> ! {
            loop {
                std::thread::park();
            }
        }
        static RESOLVER: Resolver = Resolver {
            hosts: Lookups::new(|_| block()),
            addresses: Lookups::new(
                |name| if name == "alive" { Ok(vec![([127, 0, 0, 1], 0).into()]) } else { block() },
            ),
        };
        let matches = async |dead: usize| {
            let names: Vec<_> = (0..dead).map(|number| number.to_string()).chain(["alive".to_owned()]).collect();
            do_names_match_address(&RESOLVER, [127, 0, 0, 1].into(), &names).await
        };
        // With the lookup of the address, that makes 32.
        assert!(kvorum_testkit::wait::soon(matches(30)).await);
        tokio::time::timeout(std::time::Duration::from_millis(200), matches(31)).await.expect_err("the name waits");
    }
}
