//! Runs the command lines of each release, and compares exit codes, output and effects. `commands/README.md` describes
//! the files.
//!
//! The programs of this workspace must pass the files of all releases. To show that the files are true, the releases
//! that CI builds must pass their own. f1c0894, 966bc37 and 49e52aa5 are not built: their lines are derived from their
//! source, and 6107341b must pass them.

mod kinds;
mod scenario;

use std::path::Path;

use kvorum_interop::programs::Programs;
use kvorum_interop::releases::Release;
use kvorum_testkit::tools;

use kinds::Kinds;
use scenario::Warnings;

#[test]
fn the_command_lines_of_every_release_have_their_effects() {
    let programs = programs_of_workspace();
    let files = Release::all().into_iter().map(File::of);
    assert_none(files.flat_map(|file| file.run_scenarios(&programs, Warnings::Required)));
}

#[test]
fn abbreviations_repeated_flags_and_ignored_arguments_of_every_release_work() {
    assert_none(kinds::check(&programs_of_workspace(), &Release::all()));
}

#[test]
#[ignore = "needs earlier releases"]
fn the_files_are_true_of_6107341b_and_before() {
    let release = Release::last_without_checksums();
    let earlier: Vec<_> = Release::all().into_iter().filter(|other| *other <= release).collect();
    check_files(&release, &earlier);
}

#[test]
#[ignore = "needs earlier releases"]
fn the_files_are_true_of_the_last_release() {
    check_files(&Release::previous(), &[Release::previous()]);
}

fn check_files(built: &Release, releases: &[Release]) {
    let Some(programs) = tools::or_skip(built.programs()) else { return };
    let files = releases.iter().cloned().map(File::of);
    let failures = files.flat_map(|file| file.run_scenarios(&programs, Warnings::Optional));
    assert_none(failures.chain(kinds::check(&programs, releases)));
}

fn programs_of_workspace() -> Programs {
    Programs { server: tools::kvorum(), ctl: tools::kvorumctl(), utl: tools::kvorumutl() }
}

fn assert_none(failures: impl IntoIterator<Item = String>) {
    let failures: Vec<_> = failures.into_iter().collect();
    assert!(failures.is_empty(), "a release accepted this (see VERSIONS.md):\n\n{}", failures.join("\n\n"));
}

/// The program that a command line names.
fn program<'a>(programs: &'a Programs, name: &str) -> &'a Path {
    match name {
        "kvorum" => &programs.server,
        "kvorumctl" => &programs.ctl,
        "kvorumutl" => &programs.utl,
        _ => panic!("{name} is none of our programs"),
    }
}

/// The file of a release in `commands`.
struct File {
    release: Release,
    kinds: Kinds,
    scenarios: Vec<String>,
}

impl File {
    fn of(release: Release) -> Self {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("commands/{}.txt", release.commit));
        let text = std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        let text: String = text.lines().filter(|line| !line.starts_with('#')).flat_map(|line| [line, "\n"]).collect();

        let mut parts = text.split("\n== ");
        let kinds = Kinds::parse(parts.next().expect("every text has a first part"));
        let scenarios: Vec<_> = parts.map(str::to_owned).collect();
        assert!(!scenarios.is_empty(), "{} has no scenario", path.display());
        Self { release, kinds, scenarios }
    }

    /// Returns the failures.
    fn run_scenarios(&self, programs: &Programs, warnings: Warnings) -> Vec<String> {
        let failures = self.scenarios.iter().flat_map(|text| scenario::run(text, programs, warnings));
        failures.map(|failure| format!("{}: {failure}", self.release.commit)).collect()
    }
}
