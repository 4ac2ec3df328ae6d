//! The crates that users depend on, [`ROOTS`], and the workspace crates that these consist of, can be published: their
//! metadata is complete, and they depend on each other in the same version. Nothing else in the workspace can be.
//!
//! Also checks what can be checked about the oldest supported Rust without having it: no dependency needs a newer one.
//! Clippy's lint `incompatible_msrv` finds newer functions of the standard library. `cargo xtask package` builds
//! everything with that Rust.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use crate::cargo::{cargo, metadata, output, succeed, workspace_root};

const ROOTS: &[&str] = &["kvorum-client", "kvorum-server"];

/// AWS-LC, and the archive's libraries for buckets and encryption, which not all users of [`ROOTS`] need to build.
const OPTIONAL: [&str; 3] = ["aws-lc-sys", "age", "object_store"];

/// Pages that name the oldest supported Rust.
const NAMING_RUST: &[&str] = &["VERSIONS.md", "client/src/lib.rs"];

/// Fails with the first crate that could not be published, and what it lacks.
pub fn check(root: &Path) -> Result<(), String> {
    let packages = Packages::of(metadata(root)?)?;
    packages.check()?;
    let rust = &packages.rust_version;
    for page in NAMING_RUST {
        let text = fs::read_to_string(root.join(page)).map_err(|error| format!("{page}: {error}"))?;
        if !text.contains(rust) {
            return Err(format!("{page} does not name the oldest supported Rust, {rust}"));
        }
    }
    Ok(())
}

/// Fails if the client, or the server without its default features, needs a library of [`OPTIONAL`] that it should not.
pub fn check_optional(root: &Path) -> Result<(), String> {
    let optional_in = |package: &str, features: &[&str]| -> Result<Vec<&str>, String> {
        let mut tree = cargo(&["tree", "--locked", "--edges=normal,build", "--prefix=none", "--package", package]);
        // A developer may have set this, to share builds among all packages.
        let tree = output(tree.current_dir(root).args(features).env_remove("CARGO_RESOLVER_FEATURE_UNIFICATION"))?;
        let is_needed = |name: &&str| tree.lines().any(|line| line.split(' ').next() == Some(name));
        Ok(OPTIONAL.into_iter().filter(is_needed).collect())
    };
    for (package, features, expected) in [
        ("kvorum-client", &["--features=tls-no-provider"][..], &[][..]),
        ("kvorum-client", &["--all-features"], &["aws-lc-sys"]),
        ("kvorum-server", &["--no-default-features"], &["aws-lc-sys"]),
        ("kvorum-server", &[], &OPTIONAL),
    ] {
        let found = optional_in(package, features)?;
        if found != expected {
            return Err(format!("{package} with {features:?} depends on {found:?}, instead of {expected:?}"));
        }
    }
    Ok(())
}

/// Fails if the documentation of [`ROOTS`] has warnings, such as links that lead nowhere.
fn document() -> Result<(), String> {
    let mut command = cargo(&["doc", "--no-deps", "--lib", "--all-features"]);
    command.env("RUSTDOCFLAGS", "-D warnings");
    succeed(command.args(ROOTS.iter().flat_map(|name| ["-p", name])))
}

/// Packs all crates that can be published, and builds each from its package, with the oldest supported Rust.
pub fn build() -> Result<(), String> {
    let packages = Packages::of(metadata(&workspace_root())?)?;
    packages.check()?;
    document()?;
    let mut command = cargo(&["package", "--locked", "--all-features"]);
    for name in packages.published()? {
        command.args(["-p", name]);
    }
    // This Cargo can pack crates that depend on each other, the oldest supported one cannot.
    command.env("RUSTC", oldest_rustc(&packages.rust_version)?);
    succeed(&mut command)
}

/// The compiler that `OLDEST_RUSTC` names, or else rustup's.
fn oldest_rustc(version: &str) -> Result<PathBuf, String> {
    let path = match std::env::var("OLDEST_RUSTC") {
        Ok(path) => path,
        Err(_) => output(Command::new("rustup").args(["which", "rustc", "--toolchain", version])).map_err(|_| {
            format!("Rust {version} is not installed: rustup toolchain install {version} --profile minimal")
        })?,
    };
    let path = PathBuf::from(path.trim());
    let is_oldest = output(Command::new(&path).arg("--version"))?.starts_with(&format!("rustc {version}"));
    if is_oldest { Ok(path) } else { Err(format!("{} is not Rust {version}", path.display())) }
}

/// What `cargo metadata` says about the workspace and its dependencies.
struct Packages {
    all: Vec<Value>,
    /// Of the workspace; without a patch number.
    rust_version: String,
}

impl Packages {
    fn of(mut metadata: Value) -> Result<Packages, String> {
        let Value::Array(all) = metadata["packages"].take() else {
            return Err("cargo metadata lists no packages".to_owned());
        };
        let mut packages = Packages { all, rust_version: String::new() };
        packages.rust_version = text(packages.find(ROOTS[0])?, "rust_version").to_owned();
        Ok(packages)
    }

    fn find(&self, name: &str) -> Result<&Value, String> {
        let found = self.all.iter().find(|package| package["name"] == name && package["source"].is_null());
        found.ok_or_else(|| format!("{name} is no package of the workspace"))
    }

    /// The names of [`ROOTS`] and of all workspace crates that they are built from.
    fn published(&self) -> Result<BTreeSet<&str>, String> {
        let mut names = BTreeSet::new();
        let mut next: Vec<&str> = ROOTS.to_vec();
        while let Some(name) = next.pop() {
            if names.insert(name) {
                let dependencies = own_dependencies(self.find(name)?);
                next.extend(dependencies.filter(|found| found["kind"] != "dev").map(|found| text(found, "name")));
            }
        }
        Ok(names)
    }

    fn check(&self) -> Result<(), String> {
        let published = self.published()?;
        for package in &self.all {
            let name = text(package, "name");
            if !package["source"].is_null() {
                self.check_rust_version(package)?;
            } else if published.contains(name) {
                self.check_published(package, &published).map_err(|reason| format!("{name}/Cargo.toml: {reason}"))?;
            } else if package["publish"] != Value::Array(Vec::new()) {
                return Err(format!("{name}: neither {} needs it: set publish = false", ROOTS.join(" nor ")));
            }
        }
        Ok(())
    }

    fn check_rust_version(&self, package: &Value) -> Result<(), String> {
        let needed = text(package, "rust_version");
        if version(needed) <= version(&self.rust_version) {
            return Ok(());
        }
        Err(format!(
            "{} {} needs Rust {needed}, but rust-version in Cargo.toml is {}",
            text(package, "name"),
            text(package, "version"),
            self.rust_version
        ))
    }

    fn check_published(&self, package: &Value, published: &BTreeSet<&str>) -> Result<(), String> {
        if !package["publish"].is_null() {
            return Err(format!("{} need it, so it must be possible to publish it", ROOTS.join(" or ")));
        }
        for field in ["description", "license", "readme", "rust_version"] {
            if text(package, field).is_empty() {
                return Err(format!("{field} is missing"));
            }
        }
        for field in ["keywords", "categories"] {
            if package[field].as_array().is_none_or(Vec::is_empty) {
                return Err(format!("{field} are missing"));
            }
        }
        let folder = Path::new(text(package, "manifest_path")).parent().unwrap_or(Path::new(""));
        if let Some(file) = ["LICENSE", text(package, "readme")].iter().find(|file| !folder.join(file).exists()) {
            return Err(format!("the file {file} is missing"));
        }
        let exact = format!("={}", text(package, "version"));
        for dependency in own_dependencies(package) {
            let name = text(dependency, "name");
            let required = text(dependency, "req");
            // Cargo removes dependencies of tests without a version.
            let is_removed = dependency["kind"] == "dev" && required == "*";
            if is_removed && package["name"] == ROOTS[0] {
                return Err(format!("the examples would build {name}; tests with a server are in client/tests"));
            }
            let is_published = published.contains(name) && required == exact;
            if !is_removed && !is_published {
                return Err(format!("{name} must be a published crate with version = \"{exact}\", not \"{required}\""));
            }
        }
        Ok(())
    }
}

/// Dependencies within the workspace.
fn own_dependencies(package: &Value) -> impl Iterator<Item = &Value> {
    package["dependencies"].as_array().into_iter().flatten().filter(|dependency| !dependency["path"].is_null())
}

fn text<'a>(value: &'a Value, field: &str) -> &'a str {
    value[field].as_str().unwrap_or_default()
}

/// `1.88` and `1.88.0` are equal.
fn version(text: &str) -> [u64; 3] {
    let mut numbers = text.split('.').map(|number| number.parse().unwrap_or(0));
    std::array::from_fn(|_| numbers.next().unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// A package of the workspace that can be published.
    fn package(name: &str, dependencies: &Value) -> Value {
        json!({
            "name": name, "version": "0.1.0", "source": null, "publish": null, "dependencies": dependencies,
            "description": "x", "license": "x", "readme": "Cargo.toml", "rust_version": "1.88", "keywords": ["x"],
            "categories": ["x"], "manifest_path": workspace_root().join("Cargo.toml"),
        })
    }

    /// Checks a small workspace after a change of one field.
    fn check_with(place: &str, value: Value) -> String {
        let needs =
            |name: &str, required: &str, kind: Value| json!({"name": name, "req": required, "kind": kind, "path": "x"});
        let mut private = package("kvorum-sim", &json!([]));
        private["publish"] = json!([]);
        let mut metadata = json!({"packages": [
            package("kvorum-client", &json!([needs("kvorum-api", "=0.1.0", Value::Null)])),
            package("kvorum-server", &json!([needs("kvorum-sim", "*", json!("dev"))])),
            package("kvorum-api", &json!([])),
            private,
            {"name": "bytes", "version": "1.9.0", "source": "registry", "rust_version": "1.57.1"},
        ]});
        *metadata.pointer_mut(&format!("/packages/{place}")).expect("it exists") = value;
        Packages::of(metadata).and_then(|packages| packages.check()).err().unwrap_or_default()
    }

    #[test]
    fn crates_that_cannot_be_published_are_found() {
        assert_eq!(check_with("2/description", json!("y")), "");
        assert_eq!(check_with("2/description", Value::Null), "kvorum-api/Cargo.toml: description is missing");
        assert_eq!(check_with("0/keywords", json!([])), "kvorum-client/Cargo.toml: keywords are missing");
        assert_eq!(check_with("1/readme", json!("gone.md")), "kvorum-server/Cargo.toml: the file gone.md is missing");
        assert!(check_with("2/publish", json!([])).ends_with("it must be possible to publish it"));
        assert!(check_with("3/publish", Value::Null).starts_with("kvorum-sim: neither"));
        let inexact = "kvorum-api must be a published crate with version = \"=0.1.0\", not \"^0.1.0\"";
        assert!(check_with("0/dependencies/0/req", json!("^0.1.0")).ends_with(inexact));
        let for_tests = json!({"name": "kvorum-sim", "req": "*", "kind": "dev", "path": "x"});
        assert!(check_with("0/dependencies/0", for_tests).contains("the examples would build kvorum-sim"));
        assert!(
            check_with("1/dependencies/0/req", json!("=0.1.0"))
                .starts_with("kvorum-server/Cargo.toml: kvorum-sim must")
        );
    }

    #[test]
    fn dependencies_that_need_a_newer_rust_are_found() {
        let expected = "bytes 1.9.0 needs Rust 1.100, but rust-version in Cargo.toml is 1.88";
        assert_eq!(check_with("4/rust_version", json!("1.100")), expected);
        assert_eq!(check_with("4/rust_version", json!("1.88.0")), "");
    }
}
