//! Builds the programs of a release, and makes the test data of a new one.

use std::path::Path;
use std::process::ExitCode;

use kvorum_interop::programs::Programs;
use kvorum_interop::releases::{Release, overload, store};

const USAGE: &str = "usage: cargo run -p kvorum-interop --bin interop-release -- COMMAND

  build                  build the releases that tests run from the git history, which they otherwise do when needed
  overload COMMIT...     store the figures of these releases' clients in the simulation of overload
  store COMMIT [FOLDER]  write the data of this release to tests/interop/releases, with the programs in FOLDER or
                         with those built from the commit";

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match run(&arguments.iter().map(String::as_str).collect::<Vec<_>>()).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(text) => {
            eprintln!("{text}");
            ExitCode::FAILURE
        }
    }
}

async fn run(arguments: &[&str]) -> Result<(), String> {
    match arguments {
        ["build"] => {
            for release in [Release::last_without_checksums(), Release::previous()] {
                println!("{}", release.programs()?.server.display());
            }
        }
        ["overload", commits @ ..] if !commits.is_empty() && commits.iter().all(|commit| is_commit(commit)) => {
            for commit in commits {
                println!("{}", overload::store(&Release::of_commit(commit))?.display());
            }
        }
        ["store", commit, folder @ ..] if folder.len() <= 1 && is_commit(commit) => {
            let release = Release::of_commit(commit);
            let given = folder.first().map(|folder| Programs::in_folder(Path::new(folder)));
            store(&given.unwrap_or_else(|| release.programs())?, &release.folder()).await;
            println!("{}", release.folder().display());
        }
        _ => return Err(USAGE.to_owned()),
    }
    Ok(())
}

fn is_commit(text: &str) -> bool {
    text.chars().all(|digit| digit.is_ascii_hexdigit())
}
