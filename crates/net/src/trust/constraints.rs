//! Translates names and name constraints, so that AWS-LC's check gives Go's result.
//!
//! Both treat DNS names and IP addresses alike. Go also applies its rule for DNS names to the hosts of URIs and email
//! addresses, so that `example.org` covers its subdomains, and it ignores all other kinds of names. So URIs and email
//! addresses become DNS names here, and each kind gets a last label of its own:
//!
//! | kind | name | constraint |
//! |---|---|---|
//! | DNS | `a.example.org.dns` | `example.org.dns` |
//! | URI | `a.example.org.uri` | `example.org.uri` |
//! | email | `<local part in hex>.@a.example.org.email` | `.example.org.email` and `@example.org.email` |

use std::net::IpAddr;

use crate::aws_lc::x509::{GeneralName, NameConstraints};
use crate::certificate::ascii;
use crate::certificate::names::{is_domain, mailbox, uri_host};

const DNS: &str = "dns";
const URI: &str = "uri";
const EMAIL: &str = "email";

/// Translates the alternative names of a certificate that is below authorities with these constraints. The error is a
/// name that cannot be compared with them.
pub fn translate_names<'a>(
    names: &'a [GeneralName],
    above: &[&NameConstraints],
) -> Result<Vec<GeneralName>, &'a GeneralName> {
    if above.is_empty() {
        return Ok(Vec::new());
    }
    let mut translated = Vec::new();
    for name in names {
        let result = match name {
            GeneralName::Dns(bytes) => ascii(bytes).and_then(|name| host_name(name, DNS)),
            GeneralName::Uri(bytes) => {
                let is_name =
                    |host: &&str| !host.is_empty() && !host.starts_with('[') && host.parse::<IpAddr>().is_err();
                ascii(bytes).and_then(uri_host).filter(is_name).and_then(|host| host_name(host, URI))
            }
            GeneralName::Email(bytes) => ascii(bytes).and_then(mailbox_name),
            GeneralName::Ip(_) => Some(name.clone()),
            GeneralName::Other => continue,
        };
        translated.push(result.ok_or(name)?);
    }
    Ok(translated)
}

/// Translates constraints that the parser has found valid.
pub fn translate_constraints(constraints: &NameConstraints) -> NameConstraints {
    let translate = |bases: &[GeneralName]| bases.iter().flat_map(translate_base).collect::<Vec<_>>();
    let mut permitted = translate(&constraints.permitted);
    // If no name of a kind is listed as permitted, all are.
    let is_listed = |kind: &str| constraints.permitted.iter().any(|base| kind_of(base) == Some(kind));
    permitted.extend([DNS, URI, EMAIL].into_iter().filter(|kind| !is_listed(kind)).map(|kind| dns_name("", kind)));
    NameConstraints { permitted, excluded: translate(&constraints.excluded) }
}

fn kind_of(base: &GeneralName) -> Option<&'static str> {
    match base {
        GeneralName::Dns(_) => Some(DNS),
        GeneralName::Uri(_) => Some(URI),
        GeneralName::Email(_) => Some(EMAIL),
        GeneralName::Ip(_) | GeneralName::Other => None,
    }
}

fn translate_base(base: &GeneralName) -> Vec<GeneralName> {
    match base {
        GeneralName::Dns(bytes) => vec![dns_name(&String::from_utf8_lossy(bytes), DNS)],
        GeneralName::Uri(bytes) => vec![dns_name(&String::from_utf8_lossy(bytes), URI)],
        GeneralName::Email(bytes) => match &*String::from_utf8_lossy(bytes) {
            address if address.contains('@') => mailbox_name(address).into_iter().collect(),
            suffix if suffix.is_empty() || suffix.starts_with('.') => vec![dns_name(suffix, EMAIL)],
            domain => vec![dns_name(&format!(".{domain}"), EMAIL), dns_name(&format!("@{domain}"), EMAIL)],
        },
        GeneralName::Ip(_) => vec![base.clone()],
        GeneralName::Other => Vec::new(),
    }
}

fn host_name(host: &str, kind: &str) -> Option<GeneralName> {
    // For constraints, any first label that begins with `*` is a wildcard.
    let wildcard = host.split_once('.').filter(|_| host.starts_with('*')).map(|(_, domain)| format!("*.{domain}"));
    is_domain(host).then(|| dns_name(wildcard.as_deref().unwrap_or(host), kind))
}

/// The local part is in hexadecimal digits, because its case matters.
fn mailbox_name(address: &str) -> Option<GeneralName> {
    let (local, domain) = mailbox(address).filter(|(_, domain)| !domain.starts_with('*'))?;
    let local = kvorum_base::ids::bytes_to_hex(local.as_bytes());
    Some(dns_name(&format!("x{local}.@{domain}"), EMAIL))
}

fn dns_name(name: &str, kind: &str) -> GeneralName {
    GeneralName::Dns(if name.is_empty() { kind.into() } else { format!("{name}.{kind}").into() })
}
