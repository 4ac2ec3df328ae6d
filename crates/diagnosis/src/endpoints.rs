//! Findings about the `--endpoints` to which `kvorumctl why` cannot connect.

use kvorum_api::kvorumpb::{FailureKind, SilentEndpoint};
use kvorum_telemetry::findings::words::{listed, plain};
use kvorum_telemetry::findings::{Cause, Finding, Subject, warning_if};

use super::cluster::{Cluster, Member};

/// Endpoints that fail alike are one finding, if they belong to the same member or to none.
pub fn findings(cluster: &Cluster) -> Vec<Finding> {
    let group_of = |silent: &SilentEndpoint| (owner(cluster, silent).map(|member| member.id), silent.kind());
    let mut groups: Vec<(_, Vec<&SilentEndpoint>)> = Vec::new();
    for silent in cluster.silent_endpoints.iter().filter(|silent| !silent.is_advertised && !silent.is_connected) {
        let key = group_of(silent);
        match groups.iter_mut().find(|(known, _)| *known == key) {
            Some((_, alike)) => alike.push(silent),
            None => groups.push((key, vec![silent])),
        }
    }
    groups.iter().map(|(_, alike)| unreachable(cluster, alike[0], &alike[1..])).collect()
}

/// The only member that has the endpoint as a client URL.
fn owner<'a>(cluster: &'a Cluster, silent: &SilentEndpoint) -> Option<&'a Member> {
    let mut owners = cluster.members.iter().filter(|member| member.is_at(&silent.endpoint));
    owners.next().filter(|_| owners.next().is_none())
}

fn unreachable(cluster: &Cluster, silent: &SilentEndpoint, others: &[&SilentEndpoint]) -> Finding {
    let owner = owner(cluster, silent);
    let whose = owner.map_or(String::new(), |member| format!(", the client URL of {}", member.name));
    let mut summary = format!("There is no connection to {} ({}){whose}.", plain(&silent.endpoint), silent.reason);
    if !others.is_empty() {
        let endpoints: Vec<String> = others.iter().map(|other| plain(&other.endpoint)).collect();
        summary += &format!(" This also concerns {}.", listed(&endpoints));
    }

    // A timeout is only a notice, because the endpoint may just be slower than the other endpoints.
    let severity = warning_if(!matches!(silent.kind(), FailureKind::TimedOut | FailureKind::Silent));
    let subject = owner.map_or(Subject::Cluster, Member::subject);
    let finding =
        Finding::new(severity, Cause::UnreachableEndpoint, subject, summary).with_topic(silent.kind().as_str_name());

    // A failed handshake proves that a server listens there. Report it even if the member counts as unreachable.
    match silent.kind() {
        FailureKind::Tls => finding.independent_if(true).with_advice(
            "A server runs there, but one side does not accept the other's certificate. Compare this tool's --cacert \
             and --cert with the member's --cert-file and --trusted-ca-file: after a change of the authority, every \
             member needs the new file. The member logs its side as \"rejected connection\".",
        ),
        FailureKind::Protocol => finding.independent_if(true),
        _ => finding,
    }
}
