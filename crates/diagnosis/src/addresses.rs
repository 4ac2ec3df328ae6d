//! Members that run, but not at the peer URL that the member list has. The flags may differ from the list for good
//! reasons, such as a forwarded port, so they matter only for a member that nobody reaches.

use std::net::IpAddr;

use kvorum_api::GrpcMethod;
use kvorum_api::kvorumpb::ContactFailure;
use kvorum_base::golang::printable;
use kvorum_base::ids::to_hex;
use kvorum_base::shell;
use kvorum_base::urls::{Scheme, Url};
use kvorum_telemetry::findings::words::{plain, sentences};
use kvorum_telemetry::findings::{Cause, Finding};

use super::causers;
use super::cluster::{Cluster, Member};

struct PeerUrls {
    listed: Vec<Url>,
    advertised: Vec<Url>,
    listeners: Vec<Url>,
}

impl PeerUrls {
    /// `None` if the member's version does not tell.
    fn of(member: &Member) -> Option<Self> {
        let parsed = |urls: &[String]| urls.iter().filter_map(|url| Url::parse(url).ok()).collect();
        let urls = Self {
            listed: parsed(member.peer_urls()),
            advertised: parsed(&member.report.advertised_peer_urls),
            listeners: parsed(&member.report.listen_peer_urls),
        };
        (!urls.listed.is_empty() && !urls.listeners.is_empty()).then_some(urls)
    }

    fn may_arrive(&self, url: &Url) -> bool {
        self.listeners.iter().any(|listener| may_arrive(url, listener))
    }

    fn listens_as_listed(&self) -> bool {
        self.listed.iter().any(|url| self.may_arrive(url))
    }

    /// After the first start, the advertised URL may be left at its default, or be out of date.
    fn is_usable(&self, url: &Url) -> bool {
        let is_loopback = |url: &Url| address(url).is_some_and(|own| own.is_loopback());
        address(url).is_none_or(|own| !own.is_unspecified())
            && (!is_loopback(url) || self.listed.iter().any(is_loopback))
    }

    fn working_advertised(&self) -> Option<&Url> {
        self.advertised.iter().find(|url| self.is_usable(url) && self.may_arrive(url))
    }

    fn have_moved(&self) -> bool {
        !self.advertised.iter().any(|url| self.listed.contains(url))
            && (self.working_advertised().is_some() || !self.listens_as_listed())
    }
}

fn joined(urls: &[String]) -> String {
    plain(&urls.join(","))
}

fn address(url: &Url) -> Option<IpAddr> {
    if url.host() == "localhost" { Some([127, 0, 0, 1].into()) } else { url.host().parse().ok() }
}

/// Whether a connection to the URL may arrive at the listener. A name may stand for any address but a loopback one.
fn may_arrive(url: &Url, listener: &Url) -> bool {
    let is_at_host = match (address(listener), address(url)) {
        (Some(own), Some(wanted)) => own.is_unspecified() || own == wanted,
        (Some(own), None) => !own.is_loopback(),
        (None, _) => true,
    };
    is_at_host && listener.scheme() == url.scheme() && listener.port() == url.port()
}

/// Whether the flags of a member name another peer URL than the list.
pub fn has_moved(member: &Member) -> bool {
    PeerUrls::of(member).is_some_and(|urls| urls.have_moved())
}

pub fn moved(cluster: &Cluster, member: &Member) -> Option<Finding> {
    let urls = PeerUrls::of(member).filter(PeerUrls::have_moved)?;
    let new = urls.working_advertised().or_else(|| urls.listeners.iter().find(|url| urls.is_usable(url)));
    let drops_tls = new.is_some_and(|url| url.scheme() == Scheme::Http)
        && urls.listed.iter().any(|url| url.scheme() == Scheme::Https);
    let name = &member.name;
    let listed = joined(member.peer_urls());
    let summary = format!(
        "The other members cannot reach {name} at {listed}, its peer URL in the member list. It advertises {} and \
         listens on {}.",
        joined(&member.report.advertised_peer_urls),
        joined(&member.report.listen_peer_urls)
    );
    let new = new.map_or("URL".to_owned(), |url| printable(&shell::word(url.as_str())).to_string());
    let update = format!("`kvorumctl member update {} --peer-urls={new}`", to_hex(member.id));
    let remedy = match cluster.leader() {
        Some(_) => format!(
            "The flags do not change the member list. If {name} is meant to be at the new URL, run {update}. Otherwise \
             start it at {listed}, and check the network to it."
        ),
        None => format!(
            "The flags do not change the member list, and {update} needs a leader: first make a majority reachable at \
             the URLs in the list, then move one member at a time."
        ),
    };
    let caution = format!(
        "That update drops TLS for {name}: what the others send to it is not encrypted. To keep TLS, start it with its \
         peer certificate and the URL in the list."
    );
    let advice = sentences(&[&remedy, if drops_tls { &caution } else { "" }]);
    let finding = Finding::warning(Cause::WrongPeerUrl, member.subject(), summary).with_advice(advice);
    Some(finding.with_evidence(&causers::caller_of(cluster, &[GrpcMethod::MemberUpdate])))
}

/// A sentence of advice about a member that advertises its URL in the list, but listens elsewhere.
pub fn listens_elsewhere(member: &Member) -> Option<String> {
    PeerUrls::of(member).filter(|urls| !urls.listens_as_listed() && !urls.have_moved())?;
    Some(format!(
        "{} listens on {}, but the member list has {}: unless that is forwarded, correct --listen-peer-urls, or the \
         list with `kvorumctl member update`.",
        member.name,
        joined(&member.report.listen_peer_urls),
        joined(member.peer_urls())
    ))
}

/// Advice about a member whose host name does not lead to it on another member's machine. Empty if the URL has no name.
pub fn resolution(from: &Member, to: &Member) -> String {
    let failure = from.report.contact_failures.iter().find(|failure| failure.member_id == to.id.0);
    let Some(ContactFailure { resolved, caller, .. }) = failure.filter(|failure| !failure.resolved.is_empty()) else {
        return String::new();
    };

    let found = format!("On {}, the host name of {} resolves to {}", from.name, to.name, joined(resolved));
    if caller.is_empty() || resolved.contains(caller) {
        return format!("{found}.");
    }
    format!(
        "{found}, but {} connects from {}: if it has moved, correct the DNS record, or /etc/hosts on {}.",
        to.name,
        plain(caller),
        from.name
    )
}
