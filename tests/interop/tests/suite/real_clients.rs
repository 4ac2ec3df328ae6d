//! Clients that depend on how etcd divides its responses, under concurrent writers: each must see on the server under
//! test what it sees on etcd. The scripts in `tests/clients` print that, and fail if an event does not arrive.

mod proxies;
mod sizes;

use std::process::Command;

use kvorum_testkit::process::Member;
use kvorum_testkit::tools;

/// Runs a script on both servers, with the port as its last argument.
fn compare(script: impl Fn() -> Command) {
    let Some(etcd) = tools::or_skip(tools::etcd()) else { return };
    let [expected, found] = [etcd, tools::server_under_test()].map(|server| {
        let member = Member::start(&server, &["--unsafe-no-fsync"]).expect("the server must start");
        let port = member.url().rsplit(':').next().expect("a URL has a port");
        tools::run(script().arg(port)).unwrap_or_else(|error| panic!("on {}: {error}", server.display()))
    });
    println!("{expected}");
    assert_eq!(found, expected);
}

fn compare_python(client: &str) {
    let Some(python) = tools::or_skip(tools::python_with_clients()) else { return };
    compare(|| {
        let mut script = Command::new(&python);
        script.arg(tools::workspace_root().join("tests/clients/python/writers.py")).arg(client);
        script
    });
}

#[test]
fn etcd3gw() {
    compare_python("etcd3gw");
}

#[test]
fn etcd3_py() {
    compare_python("etcd3-py");
}

#[test]
fn etcd3_of_npm() {
    let Some(node) = tools::or_skip(tools::program("node")) else { return };
    let Some(modules) = tools::or_skip(tools::node_modules("node")) else { return };
    compare(|| {
        let mut script = Command::new(&node);
        script.current_dir(&modules).arg(tools::workspace_root().join("tests/clients/node/writers.mjs"));
        script
    });
}
