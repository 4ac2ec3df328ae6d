//! The dependency policy, checked against Cargo.lock: dependencies come from the registry only; none builds C++ or
//! needs system libraries; none has a known advisory unless it is listed here with its reason.

use std::fs;

use crate::codegen::workspace_root;

/// Crates that must not appear, and why.
const REFUSED: &[(&str, &str)] = &[
    ("openssl-sys", "needs a system library"),
    ("rocksdb", "its build takes many minutes"),
    ("protobuf-src", "builds a C++ protobuf"),
    ("raft-engine", "hands outside bytes to protobuf 2"),
    ("serde_yaml", "unmaintained"),
    // `ring` cannot be listed: the lock names it for a feature of rustls-webpki that nothing enables.
    ("p521", "aws-lc-rs has the curve; one library of cryptography is enough"),
];

/// Advisories that we accept, with the reason. An entry whose crate is no longer used must be removed.
const ACCEPTED: &[(&str, &str, &str)] = &[
    ("protobuf", "RUSTSEC-2024-0437", "comes with raft 0.7; no byte from outside reaches its parser (node::consensus)"),
    ("fxhash", "RUSTSEC-2025-0057", "unmaintained; comes with raft 0.7, hashes member ids only"),
];

/// The workspace crates that the client may use, also in its tests and examples: to try an example, nobody should have
/// to build the server.
const CLIENT_USES: &[&str] = &["kvorum-api", "kvorum-net"];

pub fn check() -> Result<(), String> {
    let path = workspace_root().join("Cargo.lock");
    let lock = fs::read_to_string(&path).map_err(|error| format!("{}: {error}", path.display()))?;
    check_lock(&lock)
}

fn check_lock(lock: &str) -> Result<(), String> {
    let names: Vec<&str> = lock.lines().filter_map(|line| line.strip_prefix("name = \"")?.strip_suffix('"')).collect();
    if let Some((name, reason)) = REFUSED.iter().find(|(name, _)| names.contains(name)) {
        return Err(format!("{name} is refused: {reason}"));
    }
    if names.iter().filter(|name| **name == "aws-lc-sys").count() > 1 {
        return Err(
            "AWS-LC would be built twice: give aws-lc-sys in Cargo.toml the version that aws-lc-rs uses".to_owned()
        );
    }
    let sources = lock.lines().filter_map(|line| line.strip_prefix("source = \""));
    if let Some(source) = sources.into_iter().find(|source| !source.starts_with("registry+")) {
        return Err(format!("{source}: dependencies come from the registry only"));
    }
    if let Some(name) = used_by_client(lock).into_iter().find(|name| !CLIENT_USES.contains(name)) {
        return Err(format!(
            "kvorum-client uses {name}: its examples would build that; tests with a server are in client/tests"
        ));
    }
    match ACCEPTED.iter().find(|(name, _, _)| !names.contains(name)) {
        Some((name, advisory, _)) => Err(format!("{advisory} is accepted for {name}, which is gone: remove the entry")),
        None => Ok(()),
    }
}

/// The workspace crates that the client depends on. Cargo.lock includes what its tests and examples need.
fn used_by_client(lock: &str) -> Vec<&str> {
    let entry = lock.split("[[package]]").find(|entry| entry.trim_start().starts_with("name = \"kvorum-client\"\n"));
    let dependencies = entry.and_then(|entry| entry.split_once("dependencies = [")).map_or("", |(_, list)| list);
    dependencies.split('"').filter(|name| name.starts_with("kvorum-")).collect()
}

#[cfg(test)]
mod tests {
    use super::check_lock;

    const GOOD: &str = "name = \"protobuf\"\nsource = \"registry+x\"\nname = \"fxhash\"\n";

    #[test]
    fn refused_crates_and_foreign_sources_are_found() {
        assert!(check_lock(GOOD).is_ok());
        assert!(check_lock(&format!("{GOOD}name = \"openssl-sys\"\n")).is_err());
        assert!(check_lock(&format!("{GOOD}source = \"git+https://example.org/x\"\n")).is_err());
        let aws_lc = "name = \"aws-lc-sys\"\n";
        assert!(check_lock(&format!("{GOOD}{aws_lc}")).is_ok());
        assert!(check_lock(&format!("{GOOD}{aws_lc}{aws_lc}")).is_err());
        assert!(check_lock("name = \"fxhash\"\n").is_err());
        let client = |uses: &str| {
            format!("{GOOD}[[package]]\nname = \"kvorum-client\"\ndependencies = [\n \"bytes\",\n \"{uses}\",\n]\n")
        };
        assert!(check_lock(&client("kvorum-api")).is_ok());
        assert!(check_lock(&client("kvorum-server")).is_err());
    }
}
