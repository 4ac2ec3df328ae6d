//! Members that run, but not at the peer URL that the member list has. The flags may differ from the list for good reasons,
//! such as a forwarded port, so they matter only for a member that nobody reaches.

use std::net::IpAddr;

use kvorum_api::kvorumpb::{MemberReport, Severity};
use kvorum_base::ids::to_hex;
use kvorum_base::urls::{Scheme, Url};

use super::Suspicion;
use super::cluster::{Cluster, plain};
use super::states::state;

fn parsed(urls: &[String]) -> Vec<Url> {
    urls.iter().filter_map(|url| Url::parse(url).ok()).collect()
}

fn joined(urls: &[String]) -> String {
    plain(&urls.join(","))
}

fn address(url: &Url) -> Option<IpAddr> {
    if url.host() == "localhost" { Some([127, 0, 0, 1].into()) } else { url.host().parse().ok() }
}

/// Whether a connection to the URL may arrive at one of the listeners. A name may stand for any address but a loopback one.
fn may_arrive(url: &Url, listeners: &[Url]) -> bool {
    listeners.iter().any(|listener| {
        let is_at_host = match (address(listener), address(url)) {
            (Some(own), Some(wanted)) => own.is_unspecified() || own == wanted,
            (Some(own), None) => !own.is_loopback(),
            (None, _) => true,
        };
        is_at_host && (listener.scheme(), listener.port()) == (url.scheme(), url.port())
    })
}

/// A member whose flags name another peer URL than the list.
pub fn moved(cluster: &Cluster, id: u64, report: &MemberReport) -> Option<Suspicion> {
    let listed = parsed(cluster.peer_urls(id));
    let (advertised, listeners) = (parsed(&report.advertised_peer_urls), parsed(&report.listen_peer_urls));
    if listeners.is_empty() || listed.is_empty() || advertised.iter().any(|url| listed.contains(url)) {
        return None;
    }
    // After the first start, the advertised URL may be left at its default, or be out of date.
    let is_loopback = |url: &Url| address(url).is_some_and(|own| own.is_loopback());
    let is_usable = |url: &&Url| {
        address(url).is_none_or(|own| !own.is_unspecified()) && (!is_loopback(url) || listed.iter().any(is_loopback))
    };
    let new = advertised.iter().filter(is_usable).find(|url| may_arrive(url, &listeners));
    if new.is_none() && listed.iter().any(|url| may_arrive(url, &listeners)) {
        return None;
    }
    let new = new.or_else(|| listeners.iter().find(is_usable));
    let drops_tls =
        new.is_some_and(|url| url.scheme() == Scheme::Http) && listed.iter().any(|url| url.scheme() == Scheme::Https);
    let new = new.map_or("URL".to_owned(), |url| plain(url.as_str()));
    let (name, listed) = (cluster.name(id), joined(cluster.peer_urls(id)));
    let summary = format!(
        "The other members cannot reach {name} at {listed}, its peer URL in the member list. It advertises {} and listens on {}.",
        joined(&report.advertised_peer_urls),
        joined(&report.listen_peer_urls)
    );
    let update = format!("`kvorumctl member update {} --peer-urls={new}`", to_hex(id));
    let mut advice = match cluster.leader() {
        Some(_) => format!(
            "The flags do not change the member list. If {name} is meant to be at the new URL, run {update}. Otherwise start it \
             at {listed}, and check the network to it."
        ),
        None => format!(
            "The flags do not change the member list, and {update} needs a leader: first make a majority reachable at the URLs \
             in the list, then move one member at a time."
        ),
    };
    if drops_tls {
        advice += &format!(
            " That update drops TLS for {name}: what the others send to it is not encrypted. To keep TLS, start it with its \
             peer certificate and the URL in the list."
        );
    }
    let explains = &["leader-changes", "failing-requests", "slow-network", "lagging-member", "flapping-member"];
    Some(Suspicion { member_id: id, explains, ..state(Severity::Warning, "wrong-peer-url", summary, advice) })
}

/// A sentence of advice about a member that advertises its URL in the list, but listens elsewhere.
pub fn listens_elsewhere(cluster: &Cluster, id: u64, report: &MemberReport) -> Option<String> {
    let (listed, listeners) = (parsed(cluster.peer_urls(id)), parsed(&report.listen_peer_urls));
    let differs = !listeners.is_empty() && !listed.is_empty() && !listed.iter().any(|url| may_arrive(url, &listeners));
    differs.then(|| {
        format!(
            "{} listens on {}, but the member list has {}: unless that is forwarded, correct --listen-peer-urls, or the list \
             with `kvorumctl member update`.",
            cluster.name(id),
            joined(&report.listen_peer_urls),
            joined(cluster.peer_urls(id))
        )
    })
}
