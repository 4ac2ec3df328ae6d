//! Builds the programs of a release from the git history of this repository, once.
//!
//! The build has a target folder of its own, so it replaces no file of the workspace and holds none of its locks. That
//! folder begins with copies of the libraries that the workspace has built, and is removed at the end.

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

/// Cargo reuses a library only if it has the same features. Building an example of this package along with the programs
/// enables those of the tests, and those that AWS-LC has in this workspace.
const FEATURES_PACKAGE: &str = r#"
package = { name = "features", edition = "2024" }
example = [{ name = "features", path = "empty.rs", crate-type = ["lib"] }]
dependencies.aws-lc-sys = { version = "*", default-features = false, features = ["all-bindings"] }
"#;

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

        let folder = tools::target_folder().join("releases").join(&self.commit);
        let built = folder.join(PROFILE.1);
        let work = folder.join("incomplete");
        // The lock ends with the file.
        let lock = fs::create_dir_all(&folder).and_then(|()| File::create(folder.join("lock")));
        let lock = lock.expect("the target folder is writable");
        rustix::fs::flock(&lock, rustix::fs::FlockOperation::LockExclusive).expect("the file can be locked");
        if !built.exists() {
            if work.exists() {
                fs::remove_dir_all(&work).expect("the remains of an interrupted build can be removed");
            }
            self.build(&work)?;
            keep_programs(&work, &built).expect("the target folder is writable");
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

    fn build(&self, work: &Path) -> Result<(), String> {
        self.unpack(work)?;
        copy_libraries(&tools::target_folder().join(PROFILE.1), &work.join("target").join(PROFILE.1))
            .expect("the target folder is writable");
        add_features_package(work).expect("the target folder is writable");
        let mut build = Command::new(tools::cargo());
        build.current_dir(work).args(["build", "--workspace", "--example=features", "--profile", PROFILE.0]);
        build.args(PROGRAMS.map(|program| format!("--bin={program}")));
        // As in this workspace's profile, or none of the copied libraries would fit.
        build.arg(format!(r#"--config=profile.{}.package."*".codegen-units=1"#, PROFILE.0));
        // Some libraries ship a toolchain file. rustup's `rustc` would obey it, unlike the one beside this cargo.
        let rustc = tools::cargo().with_file_name("rustc");
        if rustc.is_file() && std::env::var_os("RUSTC").is_none() {
            build.env("RUSTC", rustc);
        }
        build.env("CARGO_TARGET_DIR", work.join("target")).env("CARGO_BUILD_BUILD_DIR", work.join("target"));
        build.env("CARGO_INCREMENTAL", "0").env("KVORUM_GIT_SHA", &self.commit);
        tools::run(&mut build).expect("a release must build");
        Ok(())
    }
}

/// The release's lock file still decides the versions of all libraries.
fn add_features_package(work: &Path) -> io::Result<()> {
    let manifest = work.join("Cargo.toml");
    let package = work.join("features");
    fs::write(&manifest, fs::read_to_string(&manifest)?.replacen("\nmembers = [", "\nmembers = [\"features\", ", 1))?;
    fs::create_dir(&package)?;
    fs::write(package.join("empty.rs"), "")?;
    fs::write(package.join("Cargo.toml"), FEATURES_PACKAGE)
}

/// Copies what cargo has built of other people's crates. Cargo decides which of them fit, by version, features and
/// profile.
fn copy_libraries(source: &Path, target: &Path) -> io::Result<()> {
    // In this order, a library that is being built does not count as complete.
    for folder in [".fingerprint", "build", "deps"] {
        fs::create_dir_all(target.join(folder))?;
        let entries = fs::read_dir(source.join(folder)).into_iter().flatten().flatten();
        let is_library = |name: &str| !name.contains("kvorum") && (folder != "deps" || name.starts_with("lib"));
        let libraries: Vec<_> = entries.filter(|entry| is_library(&entry.file_name().to_string_lossy())).collect();
        for some in libraries.chunks(500) {
            // With their times, by which cargo tells that they are current.
            let mut copy = Command::new("cp");
            copy.arg("-pR").args(some.iter().map(fs::DirEntry::path)).arg(target.join(folder));
            tools::run(&mut copy).map_err(io::Error::other)?;
        }
    }
    Ok(())
}

fn keep_programs(work: &Path, built: &Path) -> io::Result<()> {
    let kept = work.join("programs");
    fs::create_dir(&kept)?;
    for program in PROGRAMS {
        fs::rename(work.join("target").join(PROFILE.1).join(program), kept.join(program))?;
    }
    fs::rename(kept, built)?;
    fs::remove_dir_all(work)
}
