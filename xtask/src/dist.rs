//! `cargo xtask dist`: the packages of a release, for this machine's architecture or arm64: an archive, container
//! images and a Debian package. docs/packages.md describes them.
//!
//! The same commit gives the same bytes, wherever it is built: times are the commit's, files belong to root and are
//! sorted, and programs contain no path of this machine. Nothing is downloaded except crates.
//!
//! In reading order: [`programs`] builds the programs and asks them for their manual pages, [`linked`] lists the
//! libraries in them, [`files`] writes trees of files as tar archives, and [`archive`], [`image`] and [`debian`] make
//! one package each.

use kvorum_base::ids::bytes_to_hex;

mod archive;
mod debian;
mod files;
mod image;
mod linked;
mod programs;
#[cfg(test)]
mod tests;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use sha2::{Digest as _, Sha256};

use crate::cargo::workspace_root;
use programs::Program;

/// Everything that is in several packages.
struct Release {
    version: String,
    /// As in the compiler's names of targets.
    architecture: String,
    /// The time of the commit, in seconds since 1970.
    time: u64,
    revision: String,
    programs: Vec<Program>,
    /// Licences of the libraries in the programs.
    licences: String,
    /// The libraries in the programs, as CycloneDX.
    bill_of_materials: String,
}

impl Release {
    /// The name of the architecture for Go, containers and, mostly, Debian.
    fn go_architecture(&self) -> &str {
        match self.architecture.as_str() {
            "x86_64" => "amd64",
            "aarch64" => "arm64",
            "powerpc64le" => "ppc64le",
            "armv7" => "arm",
            "riscv64gc" => "riscv64",
            other => other,
        }
    }
}

pub fn run(arguments: &[&str]) -> Result<(), String> {
    let others: Vec<&str> = arguments.iter().copied().filter(|argument| *argument != "--arm64").collect();
    let source = programs::Source::from_arguments(&others)?;
    let is_arm64 = others.len() < arguments.len();
    let platform = programs::Platform::new(is_arm64)?;
    let (revision, time) = commit()?;
    let metadata = crate::cargo::metadata(&workspace_root())?;
    let target = PathBuf::from(metadata["target_directory"].as_str().unwrap_or("target"));
    let programs = programs::obtain(&source, &platform, &target, &revision)?;
    let version = env!("CARGO_PKG_VERSION").to_owned();
    let libraries = linked::libraries(&metadata, &platform)?;
    let release = Release {
        licences: linked::licences(&libraries)?,
        bill_of_materials: linked::bill_of_materials(&libraries, &version, time),
        version,
        architecture: platform.architecture().to_owned(),
        time,
        revision,
        programs,
    };
    write(&target.join(if is_arm64 { "packages-arm64" } else { "packages" }), &packages(&release)?)
}

/// The packages, each with its file name.
fn packages(release: &Release) -> Result<Vec<(String, Vec<u8>)>, String> {
    let made = archive::make(release).and_then(|archive| {
        let image = image::make(release)?;
        Ok(vec![archive, image, debian::make(release)?])
    });
    made.map_err(|error| format!("cannot make a package: {error}"))
}

/// Writes the packages and their checksums, and removes packages of other versions.
fn write(folder: &Path, packages: &[(String, Vec<u8>)]) -> Result<(), String> {
    let failed = |error| format!("{}: {error}", folder.display());
    if folder.exists() {
        fs::remove_dir_all(folder).map_err(failed)?;
    }
    fs::create_dir_all(folder).map_err(failed)?;
    for (name, bytes) in packages {
        fs::write(folder.join(name), bytes).map_err(failed)?;
        println!("{:6.1} MB  {}", bytes.len() as f64 / 1e6, folder.join(name).display());
    }
    let sums = checksums(packages.iter().map(|(name, bytes)| (name.as_str(), bytes.as_slice())));
    fs::write(folder.join("SHA256SUMS"), sums).map_err(failed)
}

/// Checksums as `sha256sum --check` reads them.
fn checksums<'a>(files: impl Iterator<Item = (&'a str, &'a [u8])>) -> String {
    files.map(|(name, bytes)| format!("{}  {name}\n", sha256(bytes))).collect()
}

fn sha256(bytes: &[u8]) -> String {
    bytes_to_hex(&Sha256::digest(bytes))
}

/// The short name of the commit, and its time. SOURCE_DATE_EPOCH and KVORUM_GIT_SHA replace them where there is no
/// repository.
fn commit() -> Result<(String, u64), String> {
    let asked = |variable: &str, arguments: &[&str]| {
        let from_git = || {
            let output = Command::new("git").args(arguments).current_dir(workspace_root()).output().ok()?;
            let text = String::from_utf8(output.stdout).ok()?;
            output.status.success().then(|| text.trim().to_owned())
        };
        let value = std::env::var(variable).ok().or_else(from_git);
        value.ok_or_else(|| format!("this is no git repository: set {variable}"))
    };
    let revision = asked("KVORUM_GIT_SHA", &["rev-parse", "--short=9", "HEAD"])?;
    let time = asked("SOURCE_DATE_EPOCH", &["log", "-1", "--format=%ct"])?;
    let time = time.parse().map_err(|_| format!("SOURCE_DATE_EPOCH must be a number of seconds: {time}"))?;
    Ok((revision, time))
}
