//! `cargo xtask platforms`: checks the types for the other platforms. With `--run`, builds for Linux on arm64 and runs
//! tests under qemu-user. The compiler needs the standard library of each target.

use std::path::Path;
use std::process::Command;

use crate::cargo::{cargo, succeed, target_folder, workspace_root};

/// Debian's `gcc-aarch64-linux-gnu` and `libc6-dev-arm64-cross` build for this target, and its `qemu-user` runs the
/// result.
pub const ARM64: &str = "aarch64-unknown-linux-gnu";
pub const ARM64_COMPILER: &str = "aarch64-linux-gnu-gcc";
pub const ARM64_EMULATOR: &str = "qemu-aarch64";

const PROGRAMS: &[&str] = &["--package=kvorum-server", "--package=kvorum-ctl"];

/// Each target, and what is written for it.
const CHECKED: [(&str, &[&str]); 4] = [
    (ARM64, PROGRAMS),
    // Every other build has the archive's buckets and encryption.
    (ARM64, &["--package=kvorum-server", "--no-default-features"]),
    ("aarch64-apple-darwin", PROGRAMS),
    ("x86_64-pc-windows-msvc", &["--package=kvorum-client", "--all-features", "--all-targets"]),
];

/// The tests that run on arm64: files, certificates, and clusters. They start no program, which would need the emulator
/// too. The test that is left out bounds processor time, which the emulator multiplies.
const EMULATED: [&[&str]; 2] =
    [&["--lib", "--", "--skip=raft_is_held_for_a_moment"], &["--test=suite", "--", "embed::clusters::"]];

pub fn check() -> Result<(), String> {
    let stand_in = workspace_root().join("xtask/no-compiler.sh");
    CHECKED.iter().try_for_each(|(target, packages)| {
        let mut check = for_target("check", target, "platforms")?;
        // A declaration that only another platform uses is a mistake too.
        check.args(*packages).env("RUSTFLAGS", "-D warnings");
        // The stand-in passes for MSVC, with which mimalloc is built as C++.
        succeed(check.envs(["CC", "CXX", "AR"].map(|tool| (format!("{tool}_{target}"), &stand_in))))
    })
}

pub fn run_on_arm64() -> Result<(), String> {
    EMULATED.iter().try_for_each(|tests| {
        let mut test = for_target("test", ARM64, "arm64")?;
        test.env("CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER", ARM64_COMPILER);
        test.env("CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_RUNNER", ARM64_EMULATOR);
        test.env("QEMU_LD_PREFIX", "/usr/aarch64-linux-gnu");
        test.args(["--no-fail-fast", "--package=kvorum-disk", "--package=kvorum-net", "--package=kvorum-server"]);
        succeed(test.args(*tests))
    })
}

fn for_target(subcommand: &str, target: &str, folder: &str) -> Result<Command, String> {
    let mut command = cargo(&[subcommand, "--locked", "--target", target]);
    // Some libraries ship a toolchain file. rustup's `rustc` would obey it, unlike the one beside this cargo.
    command.env("RUSTC", Path::new(env!("CARGO")).with_file_name("rustc"));
    command.env("CARGO_TARGET_DIR", target_folder()?.join(folder));
    Ok(command)
}
