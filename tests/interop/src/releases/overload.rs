//! Runs the client's simulation of overload (`client/src/simulation/overload`) with the client of any release.
//!
//! The simulation uses only the public API, so it is built as an example of a copy of that client. The only change to
//! the copy is that its jitter comes from a counter, so that every run gives the same figures.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::process::Command;

use kvorum_testkit::tools;

use super::Release;

const SIMULATION: &str = "client/src/simulation/overload";

/// What cargo needs to load the workspace.
const WORKSPACE: [&str; 8] = ["Cargo.toml", "Cargo.lock", "client", "crates", "ctl", "server", "tests", "xtask"];

/// The client's only source of randomness, in `client/src/backoff.rs`, and its replacement.
const RANDOM_NUMBER: &str = "RandomState::new().build_hasher().finish()";
const COUNTED_NUMBER: &str = "{
    static COUNT: std::sync::atomic::AtomicU64 = std::sync::atomic::AtomicU64::new(0);
    let count = COUNT.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
    std::hash::BuildHasherDefault::<std::hash::DefaultHasher>::default().hash_one(count)
}";

/// What the cluster and the clients' users have seen with one seed.
#[derive(Debug)]
pub struct Figures {
    pub requests: u64,
    /// Beyond the first of each client.
    pub logins: u64,
    pub failed_reads: u64,
    pub lost_sessions: u64,
    /// After how many overloads the cluster did not recover.
    pub lasting_outages: u64,
}

/// The figures of the first `seeds` seeds, with the client of a release, or else with that of this workspace.
///
/// # Errors
/// If git or the commit is not available.
///
/// # Panics
/// If the build or the simulation fails.
pub fn simulate(release: Option<&Release>, seeds: u64) -> Result<Vec<Figures>, String> {
    // All clients are built in the same place, one after the other, so that they share other people's libraries.
    let folder = tools::target_folder().join("releases/clients");
    let lock = fs::create_dir_all(&folder).and_then(|()| File::create(folder.join("lock")));
    let lock = lock.expect("the target folder is writable");
    rustix::fs::flock(&lock, rustix::fs::FlockOperation::LockExclusive).expect("the file can be locked");

    let sources = folder.join("sources");
    if sources.exists() {
        fs::remove_dir_all(&sources).expect("the last copy can be removed");
    }
    match release {
        Some(release) => release.unpack(&sources)?,
        None => copy(&tools::workspace_root(), &WORKSPACE, &sources),
    }
    add_simulation(&sources).expect("the target folder is writable");

    let mut run = Command::new(tools::cargo());
    run.current_dir(&sources).args(["run", "--profile=test", "--package=kvorum-client", "--example=overload"]);
    run.args(["--features=tokio/test-util", "--", &seeds.to_string()]);
    run.env("CARGO_TARGET_DIR", folder.join("target")).env("CARGO_BUILD_BUILD_DIR", folder.join("target"));
    run.env("CARGO_INCREMENTAL", "0");
    Ok(tools::run(&mut run).expect("the simulation must build and run").lines().map(parse).collect())
}

/// The copies get the current time, so that cargo does not take the previous client's build for theirs.
fn copy(folder: &Path, names: &[&str], target: &Path) {
    fs::create_dir_all(target).expect("the target folder is writable");
    tools::run(Command::new("cp").current_dir(folder).arg("-R").args(names).arg(target)).expect("files can be copied");
}

fn add_simulation(sources: &Path) -> io::Result<()> {
    copy(&tools::workspace_root(), &[SIMULATION], &sources.join("client/examples"));

    let backoff = sources.join("client/src/backoff.rs");
    let text = fs::read_to_string(&backoff)?;
    assert!(text.contains(RANDOM_NUMBER), "{} gets its random numbers in another way", backoff.display());
    fs::write(&backoff, text.replace(RANDOM_NUMBER, COUNTED_NUMBER))
}

fn parse(line: &str) -> Figures {
    let mut numbers = line.split(' ').map(|number| number.parse().expect("a line begins with five numbers"));
    let [requests, logins, failed_reads, lost_sessions, lasting_outages] =
        [(); 5].map(|()| numbers.next().expect("a line begins with five numbers"));
    Figures { requests, logins, failed_reads, lost_sessions, lasting_outages }
}
