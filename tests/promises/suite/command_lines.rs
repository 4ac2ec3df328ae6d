//! Runs the command lines of the last release, and compares exit codes, output and effects. They are in the file in
//! `commands` that is named after that release. The file begins with [`kinds`], and continues with [`scenario`]s; a
//! line that begins with `#` is a comment. A line is changed or removed only with an upgrade step in the changelog.
//!
//! The programs of this workspace must pass the file. To show that the file is true, the release must pass it too.

mod kinds;
mod scenario;

use std::path::Path;

use kvorum_interop::programs::Programs;
use kvorum_interop::releases::Release;
use kvorum_testkit::tools;

use kinds::Kinds;
use scenario::Warnings;

#[test]
fn the_command_lines_of_the_last_release_have_their_effects() {
    assert_none(File::read().run_scenarios(&programs_of_workspace(), Warnings::Required));
}

#[test]
fn abbreviations_repeated_flags_and_ignored_arguments_of_the_last_release_work() {
    assert_none(File::read().kinds.check(&programs_of_workspace()));
}

#[test]
#[ignore = "needs earlier releases"]
fn the_file_is_true_of_the_last_release() {
    let Some(programs) = tools::or_skip(Release::previous().programs()) else { return };
    let file = File::read();
    assert_none([file.run_scenarios(&programs, Warnings::Optional), file.kinds.check(&programs)].concat());
}

fn programs_of_workspace() -> Programs {
    Programs { server: tools::kvorum(), ctl: tools::kvorumctl(), utl: tools::kvorumutl() }
}

fn assert_none(failures: Vec<String>) {
    assert!(failures.is_empty(), "the last release accepted this (see VERSIONS.md):\n\n{}", failures.join("\n\n"));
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

/// The file of the last release in `commands`.
struct File {
    kinds: Kinds,
    scenarios: Vec<String>,
}

impl File {
    fn read() -> Self {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("commands/{}.txt", Release::previous().commit));
        let text = std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        let text: String = text.lines().filter(|line| !line.starts_with('#')).flat_map(|line| [line, "\n"]).collect();

        let mut parts = text.split("\n== ");
        let kinds = Kinds::parse(parts.next().expect("every text has a first part"));
        let scenarios: Vec<_> = parts.map(str::to_owned).collect();
        assert!(!scenarios.is_empty(), "{} has no scenario", path.display());
        Self { kinds, scenarios }
    }

    /// Returns the failures.
    fn run_scenarios(&self, programs: &Programs, warnings: Warnings) -> Vec<String> {
        self.scenarios.iter().flat_map(|text| scenario::run(text, programs, warnings)).collect()
    }
}
