//! `cargo install` builds each package by itself. In one target directory, the server and the tools share their
//! libraries only if both ask for the same features of them. Their feature `together` makes up the difference.

use std::collections::BTreeSet;
use std::path::Path;

use crate::cargo::{cargo, output};

const PROGRAMS: [&str; 2] = ["kvorum-server", "kvorum-ctl"];

/// Fails with a library that an installation of both programs would build twice.
pub fn check(root: &Path) -> Result<(), String> {
    let together = libraries(root, &PROGRAMS)?;
    for program in PROGRAMS {
        if let Some(library) = libraries(root, &[program])?.difference(&together).next() {
            return Err(format!(
                "{program} builds {library}, and the other program builds that library with more features: add them \
                 to the feature `together` of {program}"
            ));
        }
    }
    Ok(())
}

/// The crates in one build of these packages, each with its version and features.
fn libraries(root: &Path, packages: &[&str]) -> Result<BTreeSet<String>, String> {
    let mut tree = cargo(&["tree", "--locked", "--edges=normal,build", "--prefix=none", "--format={p} [{f}]"]);
    tree.arg("--features=together").args(packages.iter().flat_map(|package| ["--package", package]));
    // A developer may have set this, to share builds among all packages.
    let tree = output(tree.current_dir(root).env_remove("CARGO_RESOLVER_FEATURE_UNIFICATION"))?;
    Ok(tree.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect())
}
