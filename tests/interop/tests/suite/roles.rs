//! Roles with more than 12 permissions beside members that apply grants otherwise (`docs/differences.md`): who names
//! such a role, and which grants are refused.

use std::path::Path;

use kvorum_interop::releases::Release;
use kvorum_testkit::command::{self, Outcome};
use kvorum_testkit::process::{Cluster, Member, Program};
use kvorum_testkit::tools;
use kvorum_testkit::wait::until;

/// The role that is at risk. Its name needs quoting.
const RISKY: &str = "my\"app";

const REFUSAL: &str = "revoke the permission first";

fn kvorum() -> Program {
    Program::new("kvorum", &tools::kvorum())
}

fn ctl(member: &Member, line: &str) -> Outcome {
    let mut ctl = command::kvorumctl();
    ctl.args(["--endpoints", member.url()]).args(line.split(' '));
    command::finish(ctl, "")
}

fn grant(member: &Member, role: &str, permission: &str) -> Outcome {
    ctl(member, &format!("role grant-permission {role} {permission}"))
}

/// Adds [`RISKY`], in which the prefix `a` follows the key `a`, and the equally large role `plain`.
fn add_roles(member: &Member) {
    for role in [RISKY, "plain"] {
        ctl(member, &format!("role add {role}")).check(0, &[]);
        for key in 'a'..='m' {
            grant(member, role, &format!("readwrite {key}")).check(0, &[]);
        }
    }
    grant(member, RISKY, "readwrite a --prefix").check(0, &[]);
}

/// Asserts that this text names [`RISKY`] if and only if `is_expected`, and never the other role.
#[track_caller]
fn check_named(outcome: &Outcome, is_expected: bool) {
    let text = format!("{}{}", outcome.output, outcome.errors);
    assert_eq!(text.contains(r#""my\"app""#) && text.contains("revoke"), is_expected, "{text}");
    assert!(!text.contains("plain"), "{text}");
}

fn check_data(member: &Member) -> Outcome {
    let mut check = command::of(&tools::kvorum());
    check.args(["--check", "--name", &member.name, "--data-dir", &member.folder().file("data")]);
    check.args(["--initial-advertise-peer-urls", member.peer_url()]);
    command::finish(check, "")
}

fn migrate(cluster: &Cluster, tool: &Path, arguments: &[&str]) -> Outcome {
    let mut script = command::of(&tools::workspace_root().join("docs/migrate.sh"));
    script.args(arguments).env("MIGRATE_CTL", tool).env("ETCDCTL_ENDPOINTS", cluster.urls().join(","));
    script.env("MIGRATE_PATIENCE", "10");
    command::finish(script, "")
}

/// Stops a member, checks its data, and starts Kvorum on them.
fn upgrade(member: &mut Member) {
    member.stop();
    check_named(&check_data(member), true);
    member.set_program(&tools::kvorum(), &[]);
    member.restart().expect("Kvorum starts on the data");
}

/// Checks the refusal at a member that has `older` as a peer.
fn check_refusal(own: &Member, older: &Member) {
    check_named(&ctl(own, "why"), true);
    // The older member may have a duplicate for any range of a large role, from before this member's start.
    for (role, permission) in [(RISKY, "read a --prefix"), ("plain", "read a")] {
        grant(own, role, permission).check(1, &[REFUSAL]);
    }
    for (role, permission) in [("plain", "readwrite a"), (RISKY, "read z"), (RISKY, "readwrite a --prefix")] {
        grant(own, role, permission).check(0, &[]);
    }

    ctl(own, &format!("role revoke-permission {RISKY} a --prefix")).check(0, &[]);
    grant(own, RISKY, "read a --prefix").check(0, &[]);
    for member in [own, older] {
        let role = ctl(member, &format!("role get {RISKY}")).check(0, &["(prefix a)"]).output;
        assert!(!role.split_once("KV Write:").expect("a heading").1.contains("(prefix a)"), "{role}");
    }
}

#[tokio::test]
async fn a_migration_names_the_role_at_risk_and_refuses_its_grant() {
    let Some(etcd) = tools::or_skip(tools::etcd()) else { return };
    let Some(etcdctl) = tools::or_skip(tools::etcdctl()) else { return };
    let etcd = Program::new("etcd", &etcd);
    let mut cluster = Cluster::bootstrap(&[&etcd, &etcd, &etcd], &[]).await;
    add_roles(&cluster.members[0]);
    check_named(&migrate(&cluster, &etcdctl, &["check"]).check(0, &[]), true);
    // The failing CHECK ends the script before it changes a member.
    check_named(&migrate(&cluster, &etcdctl, &["add", "new", "http://127.0.0.1:1", "true", "false"]), true);

    upgrade(&mut cluster.members[0]);
    let [own, older, _] = &cluster.members[..] else { panic!("three members") };
    check_refusal(own, older);

    // etcd refuses nothing. Whichever permission it has first, it keeps the right to write for the other one.
    for permission in ["readwrite a --prefix", "read a", "read a --prefix"] {
        grant(older, RISKY, permission).check(0, &[]);
    }
    migrate(&cluster, &tools::kvorumctl(), &["check"]).check(1, &["the members disagree", "write \"a\""]);
    ctl(own, "why").check(10, &["may already disagree"]);
    for range in ["a", "a --prefix"] {
        ctl(older, &format!("role revoke-permission {RISKY} {range}")).check(0, &[]);
    }
    grant(older, RISKY, "read a --prefix").check(0, &[]);
    check_named(&migrate(&cluster, &etcdctl, &["check"]).check(0, &[]), false);
    check_named(&ctl(own, "why"), false);
}

#[tokio::test]
async fn nothing_is_refused_beside_the_last_release() {
    let Some(previous) = tools::or_skip(Release::previous().programs()) else { return };
    let cluster = Cluster::bootstrap(&[&kvorum(), &Program::new("previous", &previous.server)], &[]).await;
    let own = &cluster.members[0];
    add_roles(own);

    let narrow = || Some(grant(own, RISKY, "read a")).filter(|outcome| outcome.code == 0).ok_or("it is refused");
    until("the peer's release is known", async || narrow()).await;
    check_named(&ctl(own, "why"), false);
}

#[tokio::test]
async fn a_member_that_is_down_counts_with_its_last_known_release() {
    let kvorum = kvorum();
    let mut cluster = Cluster::bootstrap(&[&kvorum, &kvorum, &kvorum], &[]).await;
    add_roles(&cluster.members[0]);
    cluster.members[2].stop();
    check_named(&check_data(&cluster.members[2]), false);
    grant(&cluster.members[0], RISKY, "read a --prefix").check(0, &[]);
    check_named(&ctl(&cluster.members[0], "why"), false);

    cluster.members[0].stop();
    cluster.members[0].restart().expect("the member starts");
    grant(&cluster.members[0], "plain", "read a").check(0, &[]);
    grant(&cluster.members[0], RISKY, "read a").check(1, &["has not answered yet", REFUSAL]);
    check_named(&ctl(&cluster.members[0], "why"), true);
}
