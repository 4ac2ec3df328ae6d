//! Cargo builds no test program for an example, or for a target with `test = false`. A test in one would never run.

use serde_json::Value;

use crate::cargo::{cargo, output};

/// A module in another file counts too, because only the target's first file is read.
fn can_hide_tests(code: &str) -> bool {
    code.lines().map(str::trim).filter(|line| !line.starts_with("//")).any(|line| {
        let has_word = |wanted| line.split([' ', ':', ',', '(', ')', '[', ']']).any(|word| word == wanted);
        (line.starts_with('#') && has_word("test")) || (line.ends_with(';') && has_word("mod"))
    })
}

#[test]
fn tests_and_modules_in_other_files_are_found() {
    for code in ["#[test]", "  #[tokio::test(flavor = \"multi_thread\")]", "#[cfg(test)]", "pub mod more;"] {
        assert!(can_hide_tests(code), "{code}");
    }
    assert!(!can_hide_tests("// #[test]\n#[tokio::main]\nfn main() {\ntest(key.mod_revision);\n}"));
}

#[test]
fn no_test_hides_in_a_target_without_a_test_program() {
    let metadata = output(&mut cargo(&["metadata", "--no-deps", "--format-version=1"])).expect("cargo runs");
    let metadata: Value = serde_json::from_str(&metadata).expect("cargo prints JSON");
    let packages = metadata["packages"].as_array().expect("a list");
    let targets = packages.iter().flat_map(|package| package["targets"].as_array().expect("a list"));
    // A build script may contain the text of tests that it generates.
    let untested =
        Vec::from_iter(targets.filter(|target| target["test"] == false && target["kind"][0] != "custom-build"));
    assert!(!untested.is_empty());

    for target in untested {
        let file = target["src_path"].as_str().expect("a path");
        let code = std::fs::read_to_string(file).expect("the target has a source");
        assert!(!can_hide_tests(&code), "{file} has tests or modules: set `test = true` for it in Cargo.toml");
    }
}
