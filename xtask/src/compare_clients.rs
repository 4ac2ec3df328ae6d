//! `cargo xtask compare-clients`: builds the programs that use etcd's Go client, the crate `etcd-client` and ours, and
//! runs `kvorum-bench compare-clients` with them. It measures nothing itself.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::cargo::{clean_command, succeed, target_folder, workspace_root};
use crate::compare::build;

/// Passes all arguments after the command's name to `kvorum-bench compare-clients`.
pub fn run(arguments: &[&str]) -> Result<(), String> {
    let target = target_folder()?;
    build("kvorum-bench")?;
    let mut bench = Command::new(target.join("release/kvorum-bench"));
    bench.arg("compare-clients").args(arguments);
    let mut clients = if arguments.contains(&"--client") { Vec::new() } else { build_others(&target)? };
    clients.push(("kvorum", target.join("release/client-load")));
    for (name, path) in clients {
        bench.arg("--client").arg(format!("{name}={}", path.display()));
    }
    if !arguments.contains(&"--kvorum") {
        build("kvorum-server")?;
        bench.arg("--kvorum").arg(target.join("release/kvorum"));
    }
    if !arguments.contains(&"--dir") {
        bench.arg("--dir").arg(target.join("bench"));
    }
    succeed(&mut bench)
}

/// The names and programs of the clients that ours is compared with, unless `--client` names others.
fn build_others(target: &Path) -> Result<Vec<(&'static str, PathBuf)>, String> {
    // Replaces `protoc`, which the build of `etcd-client` requires.
    succeed(clean_command(env!("CARGO")).args(["build", "--package", "kvorum-interop", "--bin", "interop-protoc"]))?;
    let theirs = target.join("etcd-client");
    let manifest = workspace_root().join("tests/clients/etcd-client/Cargo.toml");
    let mut cargo = clean_command(env!("CARGO"));
    cargo.args(["build", "--release", "--locked", "--bin", "load", "--manifest-path"]).arg(manifest);
    succeed(cargo.env("CARGO_TARGET_DIR", &theirs).env("PROTOC", target.join("debug/interop-protoc")))?;
    let go = target.join("go/load");
    let mut go_build = Command::new("go");
    go_build.current_dir(workspace_root().join("tests/clients/go")).args(["build", "-buildvcs=false", "-o"]).arg(&go);
    succeed(go_build.arg("./cmd/load"))?;
    Ok(vec![("clientv3", go), ("etcd-client", theirs.join("release/load"))])
}
