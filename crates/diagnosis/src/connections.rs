//! What to do about a connection to a peer port that fails.

use kvorum_api::kvorumpb::FailureKind;

/// Whether the member at the other end answers the diagnosis.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Target {
    Running,
    Missing,
}

/// Of several failures, the one with the lowest rank gets the advice: a definite fault precedes mere silence, and
/// members that wait come last, because they may wait for the others.
pub fn rank(kind: FailureKind) -> u8 {
    match kind {
        FailureKind::Tls | FailureKind::Protocol | FailureKind::OtherCluster | FailureKind::OtherMember => 0,
        FailureKind::Lookup | FailureKind::Refused => 1,
        FailureKind::Starting => 3,
        FailureKind::NoData => 4,
        _ => 2,
    }
}

pub fn remedy(kind: FailureKind, target: Target) -> &'static str {
    match (kind, target) {
        (FailureKind::Tls | FailureKind::Protocol, _) => {
            "TLS between the members fails: check --peer-cert-file, --peer-trusted-ca-file, --peer-crl-file, allowed \
             names, https in the peer URLs, and the clocks. The member that refuses a certificate logs the reason as \
             \"rejected connection\"."
        }
        (FailureKind::OtherCluster, _) => {
            "A member of another cluster answers at that peer URL: check which data directory it was started with. \
             Both keep their data. If one of them was just added with `member add`, it has founded a cluster of its \
             own: stop only that new member, move its data directory aside, and start it with \
             --initial-cluster-state=existing."
        }
        (FailureKind::Starting, _) => "Wait for the member that is starting: a restart would begin that again.",
        (FailureKind::NoData, _) => {
            "If its volume is only not mounted, or its --data-dir is wrong, correct that. Otherwise a member with \
             --auto-repair gets the data from the others, once they have a leader."
        }
        (FailureKind::OtherMember, _) => {
            "The peer URL leads to the wrong member. If it has a host name, check what the name resolves to on the \
             machine that cannot connect (`getent hosts NAME`): /etc/hosts or a DNS record may be stale. Otherwise \
             compare the peer URLs in `kvorumctl member list` with the address and data directory of each member."
        }
        (FailureKind::Lookup, _) => {
            "The name in the peer URL cannot be resolved: check the name service, and `kvorumctl member list`."
        }
        (FailureKind::Refused, Target::Missing) => {
            "Start the member if it does not run; its log says why it stopped. If a running member refuses \
             connections, compare --listen-peer-urls with its peer URL in `kvorumctl member list`, and look for a \
             firewall that rejects them."
        }
        (FailureKind::Refused, Target::Running) => {
            "A running member refuses connections: compare --listen-peer-urls with its peer URL in `kvorumctl member \
             list`, and look for a firewall that rejects them."
        }
        (_, Target::Missing) => {
            "Check that the machines are up and the processes not paused, and the network and firewalls between the \
             peer ports, in both directions."
        }
        (_, Target::Running) => "Check the network and firewalls between the peer ports, in both directions.",
    }
}
