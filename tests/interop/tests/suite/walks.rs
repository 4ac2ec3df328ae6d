//! Client libraries by others, each taken through the same steps: members, put, get, transaction, watch, lease.

use std::process::Command;

use kvorum_testkit::process::Member;
use kvorum_testkit::tools;

fn start() -> Member {
    Member::start(&tools::server_under_test(), &[]).expect("the server must start")
}

#[test]
fn go_client() {
    let Some(walk) = tools::or_skip(tools::go_program("walk")) else { return };
    let member = start();
    let output = tools::run(Command::new(walk).arg(format!("-endpoints={}", member.url())));
    println!("{}", output.expect("the walk must succeed"));
}

/// The Lock and Election services and the recipes of Go's client use the same keys, here and in etcd.
#[test]
fn go_recipes_and_services_exclude_each_other() {
    let Some(program) = tools::or_skip(tools::go_program("exclusion")) else { return };
    for server in std::iter::once(tools::server_under_test()).chain(tools::or_skip(tools::etcd())) {
        let member = Member::start(&server, &[]).expect("the server must start");
        let output = tools::run(Command::new(&program).arg(format!("-endpoints={}", member.url())));
        println!("{}: {}", server.display(), output.expect("every step must succeed"));
    }
}

#[test]
fn rust_etcd_client() {
    kvorum_testkit::builds::refuse_in_quick_part("the crate etcd-client");
    let target = tools::target_folder().join("etcd-client");
    let member = start();
    let manifest = tools::workspace_root().join("tests/clients/etcd-client/Cargo.toml");
    let mut walk = Command::new(tools::cargo());
    walk.args(["run", "--quiet", "--locked", "--manifest-path"]).arg(manifest).arg("--").arg(member.url());
    walk.env("CARGO_TARGET_DIR", target);
    walk.env("PROTOC", env!("CARGO_BIN_EXE_interop-protoc"));
    println!("{}", tools::run(&mut walk).expect("the walk must succeed"));
}
