//! What an operator can do about a refused first start. The errors themselves are etcd's, and name no remedy.

use kvorum_base::shell;
use kvorum_store::Member;

use crate::addresses::same_texts;

pub const FORM: &str = "write --initial-cluster as NAME=URL for each member, with scheme and port, separated by \
    commas: m1=http://10.0.0.1:2380,m2=http://10.0.0.2:2380";

pub const UNLISTED_NAME: &str =
    "set --name to this member's name in --initial-cluster, with the same letter case and without spaces";

pub const DUPLICATE_URL: &str = "give each member in --initial-cluster the peer URL at which the others reach its \
    machine. Members on one machine need different ports";

pub const TOO_MANY_LEARNERS: &str = "give this member the --max-learners of the others, or promote or remove a learner";

pub const INCOMPATIBLE: &str = "see the warnings before this line. If no member answered, check the peer URLs in \
    --initial-cluster and in `kvorumctl member list`. Otherwise wait until the cluster has a leader and any downgrade \
    has ended, and use a release that supports the cluster's version";

pub fn for_empty_list(url: &str) -> String {
    format!("{url} lists no members: start this member again once the others serve")
}

/// For a member that could not join because nobody answered. `failures` has the error for each peer URL.
pub fn for_silence(name: &str, failures: &[(&str, String)]) -> String {
    if failures.is_empty() {
        return "to join a cluster, list its members in --initial-cluster, as `kvorumctl member add` prints them. To \
            found a cluster, leave out --initial-cluster-state"
            .to_owned();
    }

    let causes: Vec<String> = failures.iter().map(|(url, error)| format!("{url}: {error}")).collect();
    let mut remedy = format!(
        "no member of --initial-cluster answered ({}). Check that they run, that their --listen-peer-urls have an \
         address other than localhost, and that no firewall blocks the port",
        causes.join("; ")
    );
    // A member refuses a certificate after the handshake has ended on this side, which sees only a closed connection.
    if failures.iter().any(|(url, _)| url.starts_with("https://")) {
        remedy += &format!(
            ". A member that closes the connection has refused this member's certificate, and logs why as `rejected \
             connection`. The certificate must have this machine's address: in the folder that has ca.key, run \
             `kvorumutl certs create --certs-dir FOLDER --members {}=ADDRESS`, and copy the new certificate here",
            shell::word(name)
        );
    }
    remedy
}

/// For a member whose `--initial-cluster` differs from the cluster's member list. `own` is as the flags describe it.
pub fn for_other_members(own: &Member, existing: &[Member]) -> String {
    let is_own = |member: &Member| same_texts(&member.peer_urls, &own.peer_urls);
    // A member has no name until it has started, and any name will do for the others.
    let name_of = |member: &Member| match &*member.name {
        _ if is_own(member) => own.name.clone(),
        "" => format!("{:x}", member.id),
        name => name.to_owned(),
    };
    let pairs =
        existing.iter().flat_map(|member| member.peer_urls.iter().map(|url| format!("{}={url}", name_of(member))));
    let listed = pairs.collect::<Vec<_>>().join(",");

    if existing.iter().any(is_own) {
        return format!(
            "--initial-cluster must list the members that the cluster has at this moment, and no others: use \
             `--initial-cluster {}`",
            shell::word(&listed)
        );
    }
    let urls = format!("--peer-urls={}", own.peer_urls.join(","));
    format!(
        "the cluster has no member with this member's peer URL, but {listed}. Correct the URL in --initial-cluster, or \
         run `{}` and use the settings that it prints",
        shell::command_line(&["kvorumctl", "member", "add", &own.name, "--learner", &urls])
    )
}
