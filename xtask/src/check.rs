//! `cargo xtask check`: everything that must hold before a change lands. Writes only build output.

use std::time::Instant;

use crate::cargo::{self, has_subcommand, succeed};
use crate::{book, circles, codegen, installation, map, metrics, packages, pictures, readme, tests, width};

/// Runs every step and stops at the first that fails.
pub fn run() -> Result<(), String> {
    lint()?;
    step("tests", || tests::run(&["--all"]))
}

/// Every step but the tests.
pub fn lint() -> Result<(), String> {
    let root = &cargo::workspace_root();
    step("generated code is fresh", || codegen::check(root))?;
    step("the map names every crate", || map::check(root))?;
    step("the book is complete and its links lead somewhere", || book::check(root))?;
    step("translated pages say the same as their originals", || readme::check(root))?;
    step("pictures are fresh", || pictures::check(root))?;
    step("dependencies and layers", dependencies)?;
    step("published crates are complete", || packages::check(root))?;
    step("buckets and encryption can be left out", || packages::check_optional(root))?;
    step("the server and the tools can share one build", || installation::check(root))?;
    step("no circles of modules", || circles::check(root))?;
    step("every metric is written", || metrics::check(root))?;
    step("format", || cargo(&["fmt", "--all", "--check"]))?;
    step("no line is too long", || width::check(root))?;
    step("lints", || cargo(&["clippy", "--workspace", "--all-targets", "--", "-D", "warnings"]))?;
    // The workspace builds the client with the feature `tls`, because other crates enable it.
    step("lints of the client without TLS", || {
        cargo(&["clippy", "-p", "kvorum-client", "--all-targets", "--", "-D", "warnings"])
    })?;
    step("lints of the client without AWS-LC", || {
        cargo(&["clippy", "-p", "kvorum-client", "--features=tls-no-provider", "--", "-D", "warnings"])
    })
}

/// The rules are in `deny.toml`.
fn dependencies() -> Result<(), String> {
    if !has_subcommand("deny") && std::env::var("KVORUM_REQUIRE_TOOLS").as_deref() != Ok("1") {
        println!("SKIPPED: cargo-deny not installed");
        return Ok(());
    }
    cargo(&["deny", "--locked", "check", "--deny=warnings", "--hide-inclusion-graph", "bans", "licenses", "sources"])
}

fn step(name: &str, work: impl FnOnce() -> Result<(), String>) -> Result<(), String> {
    let began = Instant::now();
    println!("== {name}");
    work().map_err(|error| format!("{name}: {error}"))?;
    println!("== {name}: ok after {:.0} s", began.elapsed().as_secs_f64());
    Ok(())
}

fn cargo(arguments: &[&str]) -> Result<(), String> {
    succeed(&mut cargo::cargo(arguments))
}
