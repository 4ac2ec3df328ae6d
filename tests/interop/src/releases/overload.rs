//! Runs the client's simulation of overload (`client/src/simulation/overload`) with the client of any release.
//!
//! The simulation uses only the public API, so it is built as an example of a copy of that client. The only change to
//! the copy is that its jitter comes from a counter, so that every run gives the same figures. The figures of a
//! release are therefore stored, with a hash of the simulation, and only this workspace's client is built for a test.

use std::fs::{self, File};
use std::hash::{DefaultHasher, Hasher};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use kvorum_testkit::{builds, tools};

use super::Release;

const SIMULATION: &str = "client/src/simulation/overload";

const SEEDS: usize = 25;

/// What cargo needs to load the workspace.
const WORKSPACE: [&str; 8] = ["Cargo.toml", "Cargo.lock", "client", "crates", "ctl", "server", "tests", "xtask"];

/// The source of the client's jitter, in `client/src/backoff.rs`, and its replacement.
const RANDOM_NUMBER: &str = "RandomState::new().build_hasher().finish()";
const COUNTED_NUMBER: &str = "{
    static COUNT: std::sync::atomic::AtomicU64 = std::sync::atomic::AtomicU64::new(0);
    let count = COUNT.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
    std::hash::BuildHasherDefault::<std::hash::DefaultHasher>::default().hash_one(count)
}";

/// The beginning of the function that gives each session the number in its key names.
const SESSION_NUMBER: &str = "pub fn next_number() -> u64 {";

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

/// The figures of each seed with the client of this workspace.
///
/// # Panics
/// If the build or the simulation fails.
pub fn of_workspace() -> Vec<Figures> {
    parse_all(&simulate(None).expect("the workspace needs no git history"))
}

/// The figures of each seed that [`store`] has written for a release.
///
/// # Errors
/// If the figures are missing, or are those of another simulation.
pub fn stored(release: &Release) -> Result<Vec<Figures>, String> {
    let file = file_of(release);
    let text = fs::read_to_string(&file).unwrap_or_default();
    parse_if_current(&text, &tools::workspace_root().join(SIMULATION)).ok_or_else(|| {
        let command = format!("cargo run -p kvorum-interop --bin interop-release -- overload {}", release.commit);
        format!("{} is missing or outdated; run `{command}`", file.display())
    })
}

/// Runs the simulation with the client of a release, and returns the file to which it wrote the figures.
///
/// # Errors
/// If git or the commit is not available, or the file cannot be written.
pub fn store(release: &Release) -> Result<PathBuf, String> {
    let text = header(&tools::workspace_root().join(SIMULATION)) + &simulate(Some(release))?;
    let file = file_of(release);
    fs::write(&file, text).map_err(|error| format!("{}: {error}", file.display()))?;
    Ok(file)
}

fn file_of(release: &Release) -> PathBuf {
    super::list().join(format!("overload/{}.txt", release.commit))
}

/// The first line of stored figures. It changes with everything that decides them, except the release's own code.
fn header(simulation: &Path) -> String {
    let entries = fs::read_dir(simulation).expect("the simulation is committed");
    let mut files: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    files.sort();

    // The simulation draws its numbers from this hasher too, so a Rust with another algorithm outdates the figures.
    let mut hasher = DefaultHasher::new();
    hasher.write(COUNTED_NUMBER.as_bytes());
    for file in files {
        hasher.write(&fs::read(file).expect("the simulation's folder has only files"));
    }
    format!("simulation {:016x}, {SEEDS} seeds\n", hasher.finish())
}

/// Returns a line for each seed, with the client of a release, or else with that of this workspace.
fn simulate(release: Option<&Release>) -> Result<String, String> {
    builds::refuse_in_quick_part("a copy of the client");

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
    run.args(["--features=tokio/test-util", "--", &SEEDS.to_string()]);
    run.env("CARGO_TARGET_DIR", folder.join("target")).env("CARGO_BUILD_BUILD_DIR", folder.join("target"));
    run.env("CARGO_INCREMENTAL", "0");
    Ok(tools::run(&mut run).expect("the simulation must build and run"))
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
    fs::write(&backoff, text.replace(RANDOM_NUMBER, COUNTED_NUMBER))?;

    // In the stored figures, each session has drawn a random number. Without that, all further jitter differs, and the
    // comparison measures chance.
    let key_names = sources.join("client/src/recipes/key_names.rs");
    let Ok(text) = fs::read_to_string(&key_names) else { return Ok(()) };
    assert!(text.contains(SESSION_NUMBER), "{} numbers sessions in another way", key_names.display());
    fs::write(&key_names, text.replace(SESSION_NUMBER, &format!("{SESSION_NUMBER} crate::backoff::random();")))
}

fn parse_if_current(text: &str, simulation: &Path) -> Option<Vec<Figures>> {
    text.strip_prefix(&header(simulation)).map(parse_all)
}

fn parse_all(lines: &str) -> Vec<Figures> {
    assert_eq!(lines.lines().count(), SEEDS, "each seed has a line of figures");
    lines.lines().map(parse).collect()
}

fn parse(line: &str) -> Figures {
    let mut numbers = line.split(' ').map(|number| number.parse().expect("a line begins with five numbers"));
    let [requests, logins, failed_reads, lost_sessions, lasting_outages] =
        [(); 5].map(|()| numbers.next().expect("a line begins with five numbers"));
    Figures { requests, logins, failed_reads, lost_sessions, lasting_outages }
}

#[cfg(test)]
mod tests {
    use kvorum_testkit::Folder;

    use super::*;

    #[test]
    fn a_changed_or_added_source_file_outdates_stored_figures() {
        for name in ["main.rs", "added.rs"] {
            let simulation = Folder::new();
            fs::write(simulation.join("main.rs"), "one").expect("the folder is writable");
            let text = header(&simulation) + &"5 4 3 2 1 scenario\n".repeat(SEEDS);
            assert_eq!(parse_if_current(&text, &simulation).expect("nothing has changed")[0].lost_sessions, 2);

            fs::write(simulation.join(name), "two").expect("the folder is writable");
            assert!(parse_if_current(&text, &simulation).is_none(), "{name}");
        }
    }
}
