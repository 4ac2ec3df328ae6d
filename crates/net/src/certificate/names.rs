//! The syntax of the names in certificates, as Go reads them.

use std::net::Ipv6Addr;

/// Decodes an attribute of a subject or issuer by the number of its ASN.1 string type.
pub fn attribute_text(tag: i32, bytes: &[u8]) -> Option<String> {
    const UTF8: i32 = 12;
    const NUMERIC: i32 = 18;
    const PRINTABLE: i32 = 19;
    const T61: i32 = 20;
    const IA5: i32 = 22;
    const BMP: i32 = 30;
    let text_of = |is_allowed: fn(&u8) -> bool| {
        bytes.iter().all(is_allowed).then(|| bytes.iter().copied().map(char::from).collect())
    };
    match tag {
        UTF8 => String::from_utf8(bytes.to_vec()).ok(),
        NUMERIC => text_of(|byte| byte.is_ascii_digit() || *byte == b' '),
        PRINTABLE => text_of(|byte| byte.is_ascii_alphanumeric() || b" '()+,-./:=?*&".contains(byte)),
        // Read as Latin-1.
        T61 => text_of(|_| true),
        IA5 => text_of(u8::is_ascii),
        BMP => {
            let (units, []) = bytes.strip_suffix(&[0, 0]).unwrap_or(bytes).as_chunks() else { return None };
            let is_character = |unit: &u16| !matches!(unit, 0xfdd0..=0xfdef | 0xfffe..);
            units
                .iter()
                .map(|unit| char::from_u32(Some(u16::from_be_bytes(*unit)).filter(is_character)?.into()))
                .collect()
        }
        _ => None,
    }
}

/// Whether a DNS name of a certificate stands for a host. `*` stands for the whole first label, however few follow.
pub fn matches_host(pattern: &str, host: &str) -> bool {
    let is_label = |label: &str| {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        !label.is_empty() && !label.starts_with('-') && label.bytes().all(is_allowed)
    };
    let relative = host.strip_suffix('.').unwrap_or(host);
    let matches_labels = match pattern.strip_prefix("*.") {
        Some(domain) => relative.split_once('.').is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(domain)),
        None => relative.eq_ignore_ascii_case(pattern),
    };
    (matches_labels && relative.split('.').all(is_label))
        || (!relative.is_empty() && pattern.eq_ignore_ascii_case(host))
}

/// Whether this is empty, or labels of visible ASCII characters with a dot between them.
pub fn is_domain(name: &str) -> bool {
    name.is_empty()
        || name.split('.').all(|label| !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_graphic()))
}

/// The local part and the domain of an email address. Backslashes are not supported.
pub fn mailbox(address: &str) -> Option<(&str, &str)> {
    let (local, domain) = address.rsplit_once('@').filter(|(_, domain)| is_domain(domain))?;
    let is_atom = |atom: &str| {
        !atom.is_empty() && atom.bytes().all(|byte| byte.is_ascii_graphic() && !br#""(),:;<>@[\]"#.contains(&byte))
    };
    match local.strip_prefix('"').and_then(|local| local.strip_suffix('"')) {
        Some(quoted) => quoted.bytes().all(|byte| !b"\0\t\n\r\"\\".contains(&byte)).then_some((quoted, domain)),
        None => local.split('.').all(is_atom).then_some((local, domain)),
    }
}

/// The host of a URI without its port, which is empty if it has none; `None` if the URI is malformed.
pub fn uri_host(uri: &str) -> Option<&str> {
    let (uri, fragment) = uri.split_once('#').unwrap_or((uri, ""));
    if uri.bytes().any(|byte| byte.is_ascii_control()) || !has_valid_escapes(fragment) {
        return None;
    }
    let uri = uri.split_once('?').map_or(uri, |(before, _)| before);
    let rest = match uri.split_once(':').filter(|(scheme, _)| !scheme.contains('/')) {
        Some((scheme, rest)) => {
            if !scheme.starts_with(|first: char| first.is_ascii_alphabetic()) || !consists_of(scheme, "+-.") {
                return None;
            }
            if !rest.starts_with('/') {
                return Some("");
            }
            rest
        }
        None => uri,
    };
    let authority = rest.strip_prefix("//").and_then(|rest| rest.split('/').next()).unwrap_or_default();
    let (user, address) = authority.rsplit_once('@').unwrap_or(("", authority));
    let (host, port) = address.rsplit_once(':').filter(|_| !address.ends_with(']')).unwrap_or((address, ""));
    let is_host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(address) => address.parse::<Ipv6Addr>().is_ok(),
        None => consists_of(host, "-._~!$&'()*+,;=<>\""),
    };
    let is_port = port.bytes().all(|byte| byte.is_ascii_digit());
    let is_user = consists_of(user, "-._:~!$&'()*+,;=%@");
    (is_host && is_port && is_user && is_domain(address) && has_valid_escapes(rest)).then_some(host)
}

/// Whether there are only letters, digits and these other characters.
fn consists_of(text: &str, others: &str) -> bool {
    text.chars().all(|character| character.is_ascii_alphanumeric() || others.contains(character))
}

fn has_valid_escapes(text: &str) -> bool {
    text.split('%').skip(1).all(|rest| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2)
}
