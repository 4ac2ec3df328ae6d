//! Finds the member that an operand means, by its name or its id. It never guesses between two members.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};

use kvorum_base::golang::{self, NumberError};
use kvorum_base::shell;
use kvorum_base::urls::Url;
use kvorum_client::response::Member;
use kvorum_client::{Client, ErrorKind, MemberId};

use crate::command::Failure;

/// Fewer hexadecimal digits are more likely a name, such as `db1`, than the beginning of an id.
const ID_DIGITS_MIN: usize = 6;

/// The id to send. A number that fits no member is sent as it is, so that the cluster refuses it as it does for
/// etcdctl. `no_id` words etcdctl's error for any other text.
pub async fn resolve(
    client: &Client,
    operand: &str,
    no_id: impl Fn(&NumberError) -> String,
) -> Result<MemberId, Failure> {
    let number = golang::parse_uint(operand, 16).map(MemberId);
    // This list needs no leader, and an id is never used twice.
    let mut members = match (client.cluster().members().serializable().await, &number) {
        (Ok(list), _) => list.members,
        (Err(error), Ok(id)) if error.kind() != ErrorKind::DeadlineExceeded => return Ok(*id),
        (Err(error), _) => return Err(error.into()),
    };
    // A name may have passed to another member since.
    if !members.iter().any(|member| is_id_of(operand, member)) {
        members = client.cluster().members().await.map_or(members, |list| list.members);
    }
    match find(&members, operand)? {
        Some(member) => Ok(MemberId(member.id)),
        None => number.map_err(|error| Failure::usage(no_id(&error)).with_detail(listing(&members))),
    }
}

/// # Errors
/// If the operand fits several members.
pub fn find<'a>(members: &'a [Member], operand: &str) -> Result<Option<&'a Member>, Failure> {
    let fits = |member: &&Member| is_id_of(operand, member) || (!operand.is_empty() && member.name == operand);
    let found: Vec<&Member> = members.iter().filter(fits).collect();
    if found.len() < 2 {
        return Ok(found.first().copied());
    }
    let ids: Vec<String> = found.iter().map(|member| format!("{:x} at {}", member.id, urls(member))).collect();
    let hint = "use the id of the one that you mean. If that is also a name, write a 0 before it";
    Err(Failure::usage(format!("{} fits several members: {}", golang::quote(operand), ids.join(", ")))
        .with_detail(hint))
}

pub fn is_id_of(operand: &str, member: &Member) -> bool {
    golang::parse_uint(operand, 16).is_ok_and(|id| id == member.id)
}

pub fn unknown(members: &[Member], operand: &str) -> Failure {
    let detail = match &resembling(members, operand)[..] {
        [] => listing(members),
        meant => format!("did you mean {}? Give the name or the id", with_ids(meant)),
    };
    Failure::usage(format!("no member has the name or id {}", golang::quote(operand))).with_detail(detail)
}

/// The members that an operand may mean although it is not their name or id: the name in other letter case, the
/// beginning of the id, or an address.
pub fn resembling<'a>(members: &'a [Member], operand: &str) -> Vec<&'a Member> {
    let operand = shell::unquoted(operand.trim()).to_lowercase();
    let address = operand.split_once("://").map_or(&*operand, |(_, address)| address).trim_end_matches('/');
    let is_at = |url: Url| {
        let host = url.host().to_lowercase();
        let first_label = host.split('.').next().filter(|_| host.parse::<IpAddr>().is_err());
        url.host_port().to_lowercase() == address
            || host == address.trim_matches(['[', ']'])
            || first_label == Some(address)
    };
    let digits = operand.trim_start_matches("0x");

    let resembles = |member: &&Member| {
        member.name.to_lowercase() == operand
            || (digits.len() >= ID_DIGITS_MIN && format!("{:x}", member.id).starts_with(digits))
            || member.id.to_string() == operand
            || member.peer_urls.iter().chain(&member.client_urls).flat_map(|url| Url::parse(url)).any(is_at)
    };
    members.iter().filter(|_| !operand.is_empty()).filter(resembles).collect()
}

/// Whether an address, with or without a scheme, leads to one of these URLs once host names are resolved.
pub fn leads_to(address: &str, urls: &[String]) -> bool {
    let resolve = |text: &str| -> Vec<SocketAddr> {
        let host_port = text.split_once("://").map_or(text, |(_, rest)| rest).trim_end_matches('/');
        host_port.to_socket_addrs().into_iter().flatten().collect()
    };
    let sockets = resolve(address);
    !sockets.is_empty() && urls.iter().flat_map(|url| resolve(url)).any(|socket| sockets.contains(&socket))
}

/// `m1 (8e9e05c52164694d at http://10.0.0.1:2380)` for each member.
pub fn with_ids(members: &[&Member]) -> String {
    let describe = |member: &&Member| {
        let name = if member.name.is_empty() { "a member that has not started" } else { &member.name };
        format!("{} ({:x} at {})", golang::printable(name), member.id, urls(member))
    };
    members.iter().map(describe).collect::<Vec<_>>().join(", ")
}

pub fn listing(members: &[Member]) -> String {
    let describe = |member: &Member| match &*member.name {
        "" => format!("{:x} (at {}; it has no name until it has started)", member.id, urls(member)),
        name => golang::printable(name).to_string(),
    };
    format!("the members are: {}", members.iter().map(describe).collect::<Vec<_>>().join(", "))
}

fn urls(member: &Member) -> String {
    golang::printable(&member.peer_urls.join(",")).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_operand_fits_one_member_or_none() {
        let listed = [(0x11, "db1"), (0x12, "twin"), (0x13, "twin"), (0x14, ""), (0x15, "11"), (0x16, "16")];
        let members = listed.map(|(id, name)| Member { id, name: name.to_owned(), ..Member::default() });
        let found = |operand| find(&members, operand).map(|found| found.map(|member| member.id)).map_err(drop);
        for (operand, id) in [("db1", 0x11), ("011", 0x11), ("12", 0x12), ("14", 0x14), ("15", 0x15), ("16", 0x16)] {
            assert_eq!(found(operand), Ok(Some(id)), "{operand}");
        }
        assert_eq!([found(""), found("DB1"), found("17")], [Ok(None); 3]);
        assert_eq!([found("twin"), found("11")], [Err(()); 2]);
    }

    #[test]
    fn other_ways_to_write_a_member_are_recognised() {
        let members = [Member {
            id: 0x8e9e_05c5_2164_694d,
            name: "m1".to_owned(),
            peer_urls: vec!["https://Node1.example.com:2380".to_owned()],
            client_urls: vec!["https://10.0.0.1:2379".to_owned(), "https://[fd00::1]:2379".to_owned()],
            is_learner: false,
        }];
        let names = ["M1", " m1", "\"m1\"", "8e9e05c5", "0x8E9E05C52164694D", "10276657743932975437"];
        let addresses = ["node1", "node1.example.com", "http://node1.example.com:2380/", "10.0.0.1:2379", "[fd00::1]"];
        for operand in names.into_iter().chain(addresses) {
            assert_eq!(resembling(&members, operand).len(), 1, "{operand}");
        }
        for operand in ["", "m2", "8e9", "10", "10.0.0.1:22379", "https://node2.example.com:2380"] {
            assert_eq!(resembling(&members, operand).len(), 0, "{operand}");
        }
    }
}
