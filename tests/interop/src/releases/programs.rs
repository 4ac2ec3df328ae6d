//! Builds the programs of a release from the git history of this repository, once.
//!
//! The releases share a target folder, so that a library is built once for all of them. It is not the workspace's, so a
//! build replaces no file of the workspace and holds none of its locks.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::process::Command;

use kvorum_testkit::{builds, tools};

use super::Release;
use crate::programs::Programs;

const PROGRAMS: [&str; 3] = ["kvorum", "kvorumctl", "kvorumutl"];

/// Cargo's profile of this program, and the name of its folder.
const PROFILE: (&str, &str) = if cfg!(debug_assertions) { ("test", "debug") } else { ("release", "release") };

impl Release {
    /// The programs of this release, in `releases` of the target folder.
    ///
    /// # Errors
    /// If git or the commit is not available.
    ///
    /// # Panics
    /// If the build fails.
    pub fn programs(&self) -> Result<Programs, String> {
        builds::refuse_in_quick_part("an earlier release");

        let releases = tools::target_folder().join("releases");
        let built = releases.join(&self.commit).join(PROFILE.1);
        if built.exists() {
            return Programs::in_folder(&built);
        }

        // The lock ends with the file.
        let lock = fs::create_dir_all(&releases).and_then(|()| File::create(releases.join("lock")));
        let lock = lock.expect("the target folder is writable");
        lock.lock().expect("the file can be locked");
        if !built.exists() {
            let (work, target) = (releases.join(&self.commit).join("incomplete"), releases.join("target"));
            if work.exists() {
                fs::remove_dir_all(&work).expect("the remains of an interrupted build can be removed");
            }
            self.build(&work, &target)?;
            keep_programs(&work, &target, &built).expect("the target folder is writable");
        }
        Programs::in_folder(&built)
    }

    /// Writes the sources of this release into a folder, with the current time.
    pub(super) fn unpack(&self, folder: &Path) -> Result<(), String> {
        let commit = &self.commit;
        let mut git = Command::new(tools::program("git")?);
        let sources = git.current_dir(tools::workspace_root()).args(["archive", commit]).output().expect("git runs");
        if !sources.status.success() {
            let reason = String::from_utf8_lossy(&sources.stderr);
            return Err(format!(
                "the release {commit} is not in the git history ({}): use a full clone",
                reason.trim()
            ));
        }

        let mut archive = tar::Archive::new(&sources.stdout[..]);
        archive.set_preserve_mtime(false);
        archive.unpack(folder).expect("the target folder is writable");
        Ok(())
    }

    fn build(&self, work: &Path, target: &Path) -> Result<(), String> {
        self.unpack(work)?;
        let mut build = Command::new(tools::cargo());
        build.current_dir(work).args(["build", "--workspace", "--locked", "--profile", PROFILE.0]);
        build.args(PROGRAMS.map(|program| format!("--bin={program}")));
        // A release denies lints, and a later Rust finds more with them.
        build.arg(r#"--config=build.rustflags=["--cap-lints=allow"]"#);
        // Some libraries ship a toolchain file. rustup's `rustc` would obey it, unlike the one beside this cargo.
        let rustc = tools::cargo().with_file_name("rustc");
        if rustc.is_file() && std::env::var_os("RUSTC").is_none() {
            build.env("RUSTC", rustc);
        }
        build.env("CARGO_TARGET_DIR", target).env("CARGO_BUILD_BUILD_DIR", target);
        build.env("CARGO_INCREMENTAL", "0").env("KVORUM_GIT_SHA", &self.commit);
        tools::run(&mut build).expect("a release must build");
        Ok(())
    }
}

fn keep_programs(work: &Path, target: &Path, built: &Path) -> io::Result<()> {
    let kept = work.join("programs");
    fs::create_dir(&kept)?;
    for program in PROGRAMS {
        fs::rename(target.join(PROFILE.1).join(program), kept.join(program))?;
    }
    fs::rename(kept, built)?;
    fs::remove_dir_all(work)
}
