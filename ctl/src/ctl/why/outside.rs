//! What the tool concludes from its own connections: why endpoints give no report, and whether the advertised client URLs work.
//! Members cannot see either.

use std::collections::HashMap;
use std::io::ErrorKind;
use std::time::Duration;

use kvorum_api::kvorumpb::SilentEndpoint;
use kvorum_base::urls::Url;
use kvorum_client::diagnostics::{ExamineResponse, Finding, MemberView, Severity};

pub const NO_REPORT: &str = "no-report";
pub const WRONG_CLIENT_URL: &str = "wrong-client-url";

/// The reason for an attempt to connect that gets no reply at all.
pub const DROPPED: &str = "the attempt to connect timed out";

/// The reason for a port that accepts a connection, and then says nothing.
pub const SILENT: &str = "no answer in time, although the port accepts connections";

const LOCAL: &str = "a loopback address, which leads only from its own machine to it";

/// What the member's diagnosis lists as not checked.
const UNCHECKED_URLS: &str = "whether the advertised client URLs work";

/// By endpoint or URL: whether a connection can be made. Has no entry for those that were not tried.
pub type Ports = HashMap<String, Result<(), String>>;

/// Opens a TCP connection, and sends nothing. `None` if clients would not connect this way.
pub async fn try_port(url: &Url, time_max: Duration) -> Option<Result<(), String>> {
    let is_set = |name: &&str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    let has_proxy = ["HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "http_proxy"].iter().any(is_set);
    let port = url.port().filter(|_| url.socket_path().is_none() && (is_local(url) || !has_proxy))?;
    let connect = async {
        let addresses = kvorum_net::lookup::addresses(url.host(), port).await;
        let addresses = addresses.map_err(|error| format!("the lookup of its name failed: {error}"))?;
        let attempts = addresses.into_iter().map(|address| Box::pin(tokio::net::TcpStream::connect(address)));
        let mut attempts: futures_util::stream::FuturesUnordered<_> = attempts.collect();
        let mut failure = "the lookup of its name found no address".to_owned();
        while let Some(attempt) = futures_util::StreamExt::next(&mut attempts).await {
            failure = match attempt {
                Ok(_) => return Ok(()),
                Err(error) if error.kind() == ErrorKind::TimedOut => DROPPED.to_owned(),
                Err(error) => error.to_string(),
            };
        }
        Err(failure)
    };
    Some(tokio::time::timeout(time_max, connect).await.unwrap_or_else(|_| Err(DROPPED.to_owned())))
}

pub fn is_local(url: &Url) -> bool {
    let is_local = |address: std::net::IpAddr| address.is_loopback() || address.is_unspecified();
    url.host() == "localhost" || url.host().parse().is_ok_and(is_local)
}

fn finding(severity: Severity, cause: &str, summary: String, advice: &str) -> Finding {
    Finding { severity: severity.into(), cause: cause.to_owned(), summary, advice: advice.to_owned(), member_id: 0 }
}

/// The diagnosis if no member gave one. Endpoints with the same remedy share a finding.
pub fn without_reports(endpoints: &[SilentEndpoint]) -> ExamineResponse {
    let mut findings: Vec<Finding> = Vec::new();
    for silent in endpoints {
        let (sentence, advice) =
            (format!("{}: {}.", silent.endpoint, silent.reason.trim_end_matches(['.', '?'])), remedy(silent));
        match findings.iter_mut().find(|finding| finding.advice == advice) {
            Some(alike) => alike.summary += &format!(" {sentence}"),
            None => {
                findings.push(finding(Severity::Critical, NO_REPORT, format!("No diagnosis from {sentence}"), advice))
            }
        }
    }
    ExamineResponse {
        findings,
        summary: "No member could be asked. Members at other endpoints may work: give `why` all of them.".to_owned(),
        not_checked: vec!["everything inside the cluster".to_owned()],
        ..ExamineResponse::default()
    }
}

fn remedy(silent: &SilentEndpoint) -> &'static str {
    let reason = silent.reason.to_lowercase();
    let has = |words: &[&str]| words.iter().any(|word| reason.contains(word));
    if silent.is_connected {
        "A server answers there, but makes no diagnosis. If it is a proxy, its members may be down: ask them directly. If it \
         is no member, correct --endpoints; clients use port 2379 by default."
    } else if has(&["lookup", "no such host", "resolve"]) {
        "The name cannot be resolved: check its spelling in --endpoints and the name service, or use the address."
    } else if has(&["want https", "corrupt message", "not look like", "frame", "protocol"]) {
        "The port speaks another protocol. Check http:// or https:// in --endpoints, and that this is the client port (2379 \
         by default), not the one for peers or metrics, nor another program."
    } else if has(&["certificate", "tls", "alert", "handshake"]) {
        "TLS fails. If the reason is the server's certificate, check its dates and names, and --cacert; if it is this \
         client's, check --cert and --key, and the member's --trusted-ca-file and --client-crl-file. The member logs its \
         side as \"rejected connection\"."
    } else if has(&["refused", "no such file"]) {
        "Nothing listens there. Start the member if it does not run; its log says why it stopped. If it runs, compare \
         --endpoints with its --listen-client-urls, and look for a firewall that rejects connections."
    } else if has(&[DROPPED, "unreachable", "no route", "not permitted"]) {
        "The machine is down, the address is wrong, or a firewall drops the packets to the client port."
    } else if has(&["no answer"]) {
        "The process is paused or hangs (`ps` shows T or D), or is still opening its data or looking for its cluster. etcd, \
         and older versions of Kvorum, are also silent without a leader since their start, and at their limit of connections. \
         Its log tells which."
    } else {
        "The connection was closed. If a proxy or load balancer is there, its members may be down: ask them directly. \
         Otherwise read the member's log."
    }
}

/// Adds what the connections to the members' advertised URLs show. `given` tells whether a URL is one of the endpoints, for
/// which the diagnosis has findings already.
pub fn add_client_urls(answer: &mut ExamineResponse, ports: &Ports, is_given: impl Fn(&str) -> bool) {
    let works = |member: &&MemberView| member.client_urls.iter().any(|url| ports.get(url) == Some(&Ok(())));
    let working = answer.members.iter().filter(works).count();
    let (mut failing, mut untried) = (Vec::new(), false);
    for member in &answer.members {
        let tried = || member.client_urls.iter().filter_map(|url| Some((url, ports.get(url)?)));
        if !member.unavailable.is_empty() && !member.has_no_diagnostics {
            let is_about =
                |finding: &&mut Finding| finding.cause == "unreachable-member" && finding.member_id == member.member_id;
            if let Some(finding) = answer.findings.iter_mut().find(is_about) {
                finding.summary += evidence(member, tried().map(|(_, result)| result).min(), &finding.summary);
            }
        } else if !works(&member) && !member.client_urls.iter().any(|url| is_given(url)) {
            let is_loopback = |url: &&String| Url::parse(url).is_ok_and(|url| is_local(&url));
            let failure = tried().find_map(|(url, result)| Some((url, &**result.as_ref().err()?)));
            let has_only_loopback = working > 0 && member.client_urls.iter().all(|url| is_loopback(&url));
            match failure.or(member.client_urls.first().filter(|_| has_only_loopback).map(|url| (url, LOCAL))) {
                Some((url, reason)) => failing.push((member, url, reason)),
                None => untried |= !member.client_urls.is_empty(),
            }
        }
    }
    // If most URLs fail, this machine is probably not where the clients are.
    let severity = if failing.len() <= working { Severity::Warning } else { Severity::Notice };
    if !untried {
        answer.not_checked.retain(|gap| !gap.starts_with(UNCHECKED_URLS));
    }
    if !untried && failing.is_empty() {
        answer.checked.push("the advertised client URLs, from this machine".to_owned());
    }
    for (member, url, reason) in failing {
        let (name, is_refused) = (&member.name, reason.contains("refused"));
        if working == 0
            && !is_refused
            && (reason == DROPPED || reason.contains("lookup") || reason.contains("unreachable"))
        {
            answer
                .not_checked
                .push(format!("the client URL of {name}, {url}, which this machine cannot reach ({reason})"));
            continue;
        }
        let said = reason.trim_end_matches('?');
        let summary =
            format!("{name} runs, but its advertised client URL {url} does not work from this machine: {said}.");
        let advice = match reason {
            DROPPED => {
                "A firewall drops the packets to its client port, or --advertise-client-urls has a wrong address."
            }
            _ if is_refused => {
                "Compare its --advertise-client-urls with its --listen-client-urls, and look for a firewall."
            }
            _ => {
                "Check the scheme and the host in its --advertise-client-urls, and that its certificate names that host."
            }
        };
        let advice = format!("{advice} Clients that take their endpoints from the member list cannot use {name}.");
        answer
            .findings
            .push(Finding { member_id: member.member_id, ..finding(severity, WRONG_CLIENT_URL, summary, &advice) });
    }
    answer.findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity()));
}

/// What the client port adds about a member that does not answer at its peer port.
fn evidence(member: &MemberView, port: Option<&Result<(), String>>, said: &str) -> &'static str {
    let is_refused = |reason: &str| reason.contains("refused");
    match port {
        Some(Ok(())) if !said.contains("It runs") && member.unavailable.contains("no answer") => {
            " Its client port accepts connections, so its machine is up: the process is probably paused, or hangs."
        }
        Some(Err(reason)) if is_refused(reason) && is_refused(&member.unavailable) => {
            " Its client port refuses connections too, so the process does not run."
        }
        _ => "",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REFUSED: &str = "Connection refused (os error 111)";

    /// Members that answer, with what their advertised URLs do.
    fn judged(results: &[Result<(), &str>]) -> ExamineResponse {
        let url = |index: usize| format!("http://m{index}:2379");
        let member =
            |index| MemberView { name: format!("m{index}"), client_urls: vec![url(index)], ..Default::default() };
        let (members, not_checked) = ((0..results.len()).map(member).collect(), vec![UNCHECKED_URLS.to_owned()]);
        let mut answer = ExamineResponse { members, not_checked, ..ExamineResponse::default() };
        let ports = results.iter().enumerate().map(|(index, result)| (url(index), result.map_err(str::to_owned)));
        add_client_urls(&mut answer, &ports.collect(), |_| false);
        answer
    }

    #[test]
    fn an_advertised_url_is_blamed_only_if_others_work_from_here() {
        let healthy = judged(&[Ok(()); 3]);
        assert!(healthy.findings.is_empty() && healthy.not_checked.is_empty() && healthy.checked.len() == 1);
        for (reason, remedy) in [(REFUSED, "--listen-client-urls"), (DROPPED, "firewall drops")] {
            let found = judged(&[Ok(()), Err(reason), Ok(())]).findings;
            assert!(
                found.len() == 1 && found[0].summary.starts_with("m1 runs") && found[0].advice.contains(remedy),
                "{found:?}"
            );
            assert_eq!(found[0].severity(), Severity::Warning);
        }
        let tunnel = judged(&[Err(DROPPED); 3]);
        assert_eq!((tunnel.findings.len(), tunnel.not_checked.len()), (0, 3));
        assert_eq!(judged(&[Err(REFUSED)]).findings[0].severity(), Severity::Notice);
    }

    #[test]
    fn each_kind_of_silence_has_its_remedy() {
        for (reason, words) in [
            (REFUSED, "Nothing listens"),
            (DROPPED, "firewall drops"),
            (SILENT, "paused"),
            ("the lookup of its name failed: no such host", "name service"),
            ("invalid peer certificate: certificate expired", "--cacert"),
            ("the connection was lost before the server answered; does the server want https?", "https://"),
        ] {
            let silent = |endpoint: &str| SilentEndpoint {
                endpoint: endpoint.into(),
                reason: reason.into(),
                ..Default::default()
            };
            let found = without_reports(&[silent("a:1"), silent("b:1")]).findings;
            assert!(
                found.len() == 1 && found[0].summary.contains(" b:1: ") && found[0].advice.contains(words),
                "{found:?}"
            );
        }
    }
}
