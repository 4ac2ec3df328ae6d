//! The server as the container image runs it for a Compose file of Bitnami's image.

use kvorum_testkit::process::Member;
use kvorum_testkit::{command, tools};

#[test]
fn the_password_protects_the_store_and_a_health_check_can_use_it() {
    let mut member = Member::prepare(&tools::server_under_test(), &["--bcrypt-cost=4"]);
    let root = member.folder().file("");
    let variables = [("_KVORUM_IMAGE_ROOT", root.as_str()), ("ETCD_ROOT_PASSWORD", "planted $word")];
    member.set_environment(variables.map(|(name, value)| (name.to_owned(), value.into())).to_vec());
    member.restart().expect("the member starts");

    let check = |arguments: &[&str]| {
        let mut tool = command::kvorumctl();
        tool.env("ETCDCTL_ENDPOINTS", member.url()).args(arguments).envs(variables);
        command::finish(tool, "")
    };
    check(&["put", "key", "value"]).check(1, &["user name is empty"]);
    check(&["--user", "root:planted $word", "endpoint", "health"]).check(0, &["is healthy"]);
    assert!(!member.log().contains("planted"), "{}", member.log());
}

#[test]
fn a_password_that_is_too_long_never_leaves_the_store_open() {
    let mut member = Member::prepare(&tools::server_under_test(), &[]);
    let variables = [("_KVORUM_IMAGE_ROOT", member.folder().file("")), ("ETCD_ROOT_PASSWORD", "x".repeat(73))];
    member.set_environment(variables.map(|(name, value)| (name.to_owned(), value.into())).to_vec());
    assert!(member.restart().is_err() && member.log().contains("at most 72 bytes"), "{}", member.log());

    let settings = member.folder().join("opt/bitnami/etcd/conf");
    std::fs::create_dir_all(&settings).expect("a folder");
    let (data, client, peer) = (member.folder().file("data"), member.url(), member.peer_url());
    let text = format!("data-dir: {data}\nlisten-client-urls: {client}\nlisten-peer-urls: {peer}");
    std::fs::write(settings.join("etcd.yaml"), text).expect("a file");
    assert!(member.restart().is_err() && member.log().matches("at most 72 bytes").count() == 2, "{}", member.log());
}
