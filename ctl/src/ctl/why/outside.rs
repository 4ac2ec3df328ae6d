//! What the tool concludes from its own connections: why endpoints give no report, and whether the advertised client
//! URLs work. Members cannot see either.

use std::collections::HashMap;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use kvorum_api::Cause;
use kvorum_api::kvorumpb::{ExamineResponse, SilentEndpoint};
use kvorum_base::urls::Url;
use kvorum_client::diagnostics::{Finding, MemberView, Severity};
use kvorum_net::failure::{ConnectionFailure, FailureKind};

use crate::ctl::advertised::is_local;

const DROPPED: &str = "the attempt to connect timed out";
const LOCAL: &str = "a loopback address, which leads only from its own machine to it";

/// By endpoint or URL: whether a connection can be made. Has no entry for those that were not tried.
pub type Ports = HashMap<String, Result<(), ConnectionFailure>>;

/// Opens a TCP connection, and sends nothing. `None` if clients would not connect this way.
pub async fn try_port(url: &Url, time_max: Duration) -> Option<Result<(), ConnectionFailure>> {
    let is_set = |name: &&str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    let has_proxy = ["HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "http_proxy"].iter().any(is_set);
    let port = url.port().filter(|_| url.socket_path().is_none() && (is_local(url) || !has_proxy))?;
    Some(tokio::time::timeout(time_max, connect(url.host(), port)).await.unwrap_or_else(|_| Err(dropped())))
}

fn dropped() -> ConnectionFailure {
    ConnectionFailure::new(FailureKind::Unreachable, DROPPED)
}

async fn connect(host: &str, port: u16) -> Result<(), ConnectionFailure> {
    let unresolved =
        |what: String| ConnectionFailure::new(FailureKind::Lookup, format!("the lookup of its name {what}"));
    let addresses = kvorum_net::lookup::addresses(host, port).await;
    let addresses = addresses.map_err(|error| unresolved(format!("failed: {error}")))?;
    let mut attempts: FuturesUnordered<_> = addresses.into_iter().map(tokio::net::TcpStream::connect).collect();
    let mut failure = unresolved("found no address".to_owned());
    while let Some(attempt) = attempts.next().await {
        failure = match attempt {
            Ok(_) => return Ok(()),
            Err(error) if error.kind() == std::io::ErrorKind::TimedOut => dropped(),
            Err(error) => ConnectionFailure::from(&error),
        };
    }
    Err(failure)
}

pub fn finding(severity: Severity, cause: Cause, member_id: u64, summary: String, advice: String) -> Finding {
    Finding { severity: severity.into(), cause: cause.name().to_owned(), summary, advice, member_id }
}

/// The diagnosis if no member gave one. Endpoints that fail alike share a finding.
pub fn without_reports(endpoints: &[SilentEndpoint]) -> ExamineResponse {
    let mut groups: Vec<Vec<&SilentEndpoint>> = Vec::new();
    for silent in endpoints {
        match groups
            .iter_mut()
            .find(|group| group[0].kind == silent.kind && group[0].is_connected == silent.is_connected)
        {
            Some(group) => group.push(silent),
            None => groups.push(vec![silent]),
        }
    }
    ExamineResponse {
        findings: groups.iter().map(|alike| no_report(alike)).collect(),
        summary: "No member could be asked. Members at other endpoints may work: give `why` all of them.".to_owned(),
        not_checked: vec!["everything inside the cluster".to_owned()],
        ..ExamineResponse::default()
    }
}

fn no_report(alike: &[&SilentEndpoint]) -> Finding {
    let SilentEndpoint { endpoint, reason, .. } = alike[0];
    let mut summary = format!("No diagnosis from {endpoint}: {}.", reason.trim_end_matches(['.', '?']));
    if alike.len() > 1 {
        let others: Vec<&str> = alike[1..].iter().map(|other| &*other.endpoint).collect();
        summary += &format!(" This also concerns {}.", others.join(", "));
    }
    finding(Severity::Critical, Cause::NoReport, 0, summary, remedy(alike[0]).to_owned())
}

fn remedy(silent: &SilentEndpoint) -> &'static str {
    match silent.kind() {
        FailureKind::Starting => {
            "Give `why` the endpoints of all members: only one that runs with its data can tell what the cluster \
             needs. If none does, this member's log has the steps. Do not restart it meanwhile, because that would \
             begin its start again."
        }
        _ if silent.is_connected => {
            "A server answers there, but makes no diagnosis. If it is a proxy, its members may be down: ask them \
             directly. If it is no member, correct --endpoints; clients use port 2379 by default."
        }
        FailureKind::Lookup => {
            "The name cannot be resolved: check its spelling in --endpoints and the name service, or use the address."
        }
        FailureKind::Protocol => {
            "The port speaks another protocol. Check http:// or https:// in --endpoints, and that this is the client \
             port (2379 by default), not the one for peers or metrics, nor another program."
        }
        FailureKind::Tls => {
            "TLS fails. If the reason is the server's certificate, check its dates and names, and --cacert; if it is \
             this client's, check --cert and --key, and the member's --trusted-ca-file and --client-crl-file. The \
             member logs its side as \"rejected connection\"."
        }
        FailureKind::Refused => {
            "Nothing listens there. Start the member if it does not run; its log says why it stopped. If it runs, \
             compare --endpoints with its --listen-client-urls, and look for a firewall that rejects connections."
        }
        FailureKind::Unreachable => {
            "The machine is down, the address is wrong, or a firewall drops the packets to the client port."
        }
        FailureKind::TimedOut | FailureKind::Silent => {
            "The process is paused or hangs (`ps` shows T or D). etcd is also silent while it opens its data or looks \
             for its cluster, without a leader since its start, and at its limit of connections. The member's log \
             tells which."
        }
        _ => {
            "The connection was closed. If a proxy or load balancer is there, its members may be down: ask them \
             directly. Otherwise read the member's log."
        }
    }
}

/// Adds what the connections to the advertised URLs of running members show. `is_given` tells whether a URL is one of
/// the endpoints, for which the diagnosis has findings already.
pub fn add_client_urls(answer: &mut ExamineResponse, ports: &Ports, is_given: impl Fn(&str) -> bool) {
    let ended = answer.findings.split_off(super::present_findings(answer));
    let works = |member: &&MemberView| member.client_urls.iter().any(|url| ports.get(url) == Some(&Ok(())));
    let working = answer.members.iter().filter(works).count();
    let running = answer.members.iter().filter(|member| member.unavailable.is_empty() || member.has_no_diagnostics);
    let mut failing = Vec::new();
    let mut has_untried = false;
    for member in running.filter(|member| !works(member) && !member.client_urls.iter().any(|url| is_given(url))) {
        match failing_url(member, ports, working > 0) {
            Some((url, failure)) => failing.push((member, url, failure)),
            None => has_untried |= !member.client_urls.is_empty(),
        }
    }
    // If most URLs fail, this machine is probably not where the clients are.
    let severity = if failing.len() <= working { Severity::Warning } else { Severity::Notice };
    if has_untried {
        answer.not_checked.push("some advertised client URLs (`kvorumctl endpoint health --cluster`)".to_owned());
    } else if failing.is_empty() {
        answer.checked.push("the advertised client URLs, from this machine".to_owned());
    }
    for (member, url, failure) in failing {
        if working == 0 && matches!(failure.kind, FailureKind::Unreachable | FailureKind::Lookup) {
            let gap = format!("the client URL of {}, {url}, which this machine cannot reach ({failure})", member.name);
            answer.not_checked.push(gap);
        } else {
            answer.findings.push(wrong_client_url(severity, member, url, &failure));
        }
    }
    answer.findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity()));
    answer.findings.extend(ended);
}

/// Loopback URLs are not tried from another machine; they are wrong if the URLs of other members work from here.
fn failing_url<'a>(
    member: &'a MemberView,
    ports: &Ports,
    do_others_work: bool,
) -> Option<(&'a str, ConnectionFailure)> {
    let urls = &member.client_urls;
    urls.iter().find_map(|url| Some((&**url, ports.get(url)?.clone().err()?))).or_else(|| {
        let are_local = urls.iter().all(|url| Url::parse(url).is_ok_and(|url| is_local(&url)));
        let url = urls.first().filter(|_| are_local && do_others_work)?;
        Some((&**url, ConnectionFailure::new(FailureKind::Broken, LOCAL)))
    })
}

fn wrong_client_url(severity: Severity, member: &MemberView, url: &str, failure: &ConnectionFailure) -> Finding {
    let name = &member.name;
    let reason = failure.text.trim_end_matches('?');
    let summary =
        format!("{name} runs, but its advertised client URL {url} does not work from this machine: {reason}.");
    let remedy = match failure.kind {
        FailureKind::Unreachable => {
            "A firewall drops the packets to its client port, or --advertise-client-urls has a wrong address."
        }
        FailureKind::Refused => {
            "Compare its --advertise-client-urls with its --listen-client-urls, and look for a firewall."
        }
        _ => "Check the scheme and the host in its --advertise-client-urls, and that its certificate names that host.",
    };
    let advice = format!("{remedy} Clients that take their endpoints from the member list cannot use {name}.");
    finding(severity, Cause::WrongClientUrl, member.member_id, summary, advice)
}

#[cfg(test)]
mod tests {
    use FailureKind::{Lookup, Protocol, Refused, Silent, Tls, Unreachable};

    use super::*;

    /// Members that answer, with what their advertised URLs do.
    fn judged(results: &[Result<(), FailureKind>]) -> ExamineResponse {
        let url = |index: usize| format!("http://m{index}:2379");
        let member =
            |index| MemberView { name: format!("m{index}"), client_urls: vec![url(index)], ..Default::default() };
        let members = (0..results.len()).map(member).collect();
        let mut answer = ExamineResponse { members, ..ExamineResponse::default() };
        let failure = |kind| ConnectionFailure::new(kind, "an error");
        let ports = results.iter().enumerate().map(|(index, result)| (url(index), result.map_err(failure)));
        add_client_urls(&mut answer, &ports.collect(), |_| false);
        answer
    }

    #[test]
    fn an_advertised_url_is_blamed_only_if_others_work_from_here() {
        let healthy = judged(&[Ok(()); 3]);
        assert!(healthy.findings.is_empty() && healthy.not_checked.is_empty() && healthy.checked.len() == 1);
        for (reason, remedy) in [(Refused, "--listen-client-urls"), (Unreachable, "firewall drops")] {
            let found = judged(&[Ok(()), Err(reason), Ok(())]).findings;
            assert!(
                found.len() == 1 && found[0].summary.starts_with("m1 runs") && found[0].advice.contains(remedy),
                "{found:?}"
            );
            assert_eq!(found[0].severity(), Severity::Warning);
        }
        let tunnel = judged(&[Err(Unreachable); 3]);
        assert_eq!((tunnel.findings.len(), tunnel.not_checked.len()), (0, 3));
        assert_eq!(judged(&[Err(Refused)]).findings[0].severity(), Severity::Notice);
    }

    #[test]
    fn each_kind_of_silence_has_its_remedy() {
        for (kind, words) in [
            (Refused, "Nothing listens"),
            (Unreachable, "firewall drops"),
            (Silent, "paused"),
            (Lookup, "name service"),
            (Tls, "--cacert"),
            (Protocol, "https://"),
        ] {
            let silent = |at: &str| SilentEndpoint { endpoint: at.into(), kind: kind.into(), ..Default::default() };
            let found = without_reports(&[silent("a:1"), silent("b:1")]).findings;
            assert!(
                found.len() == 1 && found[0].summary.ends_with("concerns b:1.") && found[0].advice.contains(words),
                "{found:?}"
            );
        }
    }
}
