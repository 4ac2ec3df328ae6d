//! Builds the programs of a release, and asks them for their manual pages and completion scripts.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::cargo::{cargo, output, succeed, workspace_root};
use crate::platforms::{ARM64, ARM64_COMPILER, ARM64_EMULATOR};

/// A program with what belongs to it.
pub struct Program {
    pub name: &'static str,
    /// etcd's name for it.
    pub etcd_name: &'static str,
    pub binary: Vec<u8>,
    pub manual: String,
    /// Completion scripts by shell.
    pub completions: Vec<(&'static str, String)>,
}

const PROGRAMS: [(&str, &str); 3] = [("kvorum", "etcd"), ("kvorumctl", "etcdctl"), ("kvorumutl", "etcdutl")];

const SHELLS: [&str; 4] = ["bash", "fish", "powershell", "zsh"];

/// What the C compiler takes for the current time: mimalloc contains the time at which it was compiled. Always the
/// same, since cargo does not compile libraries again for another commit.
const C_COMPILE_TIME: &str = "0";

/// What the programs are built for.
pub struct Platform {
    /// The compiler's name for it.
    pub triple: String,
    /// The C compiler, which also links.
    pub compiler: &'static str,
    /// What runs the programs, if this machine cannot.
    emulator: Option<&'static str>,
}

impl Platform {
    /// This machine, or arm64.
    pub fn new(is_arm64: bool) -> Result<Self, String> {
        let version = output(Command::new("rustc").arg("-vV"))?;
        let host = version.lines().find_map(|line| line.strip_prefix("host: "));
        let host = host.ok_or("rustc does not say for which machine it builds")?;
        Ok(if is_arm64 && host != ARM64 {
            Self { triple: ARM64.to_owned(), compiler: ARM64_COMPILER, emulator: Some(ARM64_EMULATOR) }
        } else {
            Self { triple: host.to_owned(), compiler: "cc", emulator: None }
        })
    }

    /// The first part of the triple, such as `x86_64`.
    pub fn architecture(&self) -> &str {
        self.triple.split('-').next().unwrap_or_default()
    }

    /// What a program for this platform prints.
    fn ask(&self, program: &Path, arguments: &[&str]) -> Result<String, String> {
        match self.emulator {
            Some(emulator) => output(Command::new(emulator).arg(program).args(arguments)),
            None => output(Command::new(program).args(arguments)),
        }
    }
}

/// Where the programs come from.
pub enum Source {
    /// Built with this profile of cargo.
    Profile(String),
    /// Built before, by whatever means.
    Folder(PathBuf),
}

impl Source {
    pub fn from_arguments(arguments: &[&str]) -> Result<Self, String> {
        match arguments {
            [] => Ok(Self::Profile("dist".to_owned())),
            ["--profile", name] => Ok(Self::Profile((*name).to_owned())),
            ["--programs", folder] => Ok(Self::Folder(folder.into())),
            _ => Err("usage: cargo xtask dist [--arm64] [--profile NAME | --programs FOLDER]".to_owned()),
        }
    }
}

pub fn obtain(source: &Source, platform: &Platform, target: &Path, revision: &str) -> Result<Vec<Program>, String> {
    let folder = match source {
        Source::Profile(profile) => build(profile, platform, target, revision)?,
        Source::Folder(folder) => folder.clone(),
    };
    PROGRAMS.iter().map(|(name, etcd_name)| load(platform, &folder, name, etcd_name)).collect()
}

/// Builds the programs and returns their folder. They contain the C library, so they run on any Linux, and in an empty
/// image.
fn build(profile: &str, platform: &Platform, target: &Path, revision: &str) -> Result<PathBuf, String> {
    let triple = &platform.triple;
    let cargo_home = std::env::var_os("CARGO_HOME")
        .map_or_else(|| PathBuf::from(std::env::var_os("HOME").unwrap_or_default()).join(".cargo"), PathBuf::from);
    let paths = [(cargo_home.join("registry/src"), "/cargo"), (target.to_owned(), "/target")];
    let folder = target.join(triple).join(if profile == "dev" { "debug" } else { profile });
    let mapped = |option: &str| -> Vec<String> {
        paths.iter().map(|(path, name)| format!("{option}={}={name}", path.display())).collect()
    };
    let mut rust_flags = vec!["-Ctarget-feature=+crt-static".to_owned(), format!("-Clinker={}", platform.compiler)];
    rust_flags.extend(mapped("--remap-path-prefix"));
    println!("building with the profile {profile}; a first build takes many minutes");
    let mut build = cargo(&["build", "--locked", "--profile", profile, "--target", triple, "--bins"]);
    build
        .args(["--package", "kvorum-server", "--package", "kvorum-ctl"])
        .env("CARGO_TARGET_DIR", target)
        .env("CARGO_ENCODED_RUSTFLAGS", rust_flags.join("\u{1f}"))
        .env(format!("CFLAGS_{}", triple.replace('-', "_")), mapped("-ffile-prefix-map").join(" "))
        .env("KVORUM_GIT_SHA", revision)
        .env("SOURCE_DATE_EPOCH", C_COMPILE_TIME);
    succeed(&mut build)?;
    // Other profiles may add debug information, which names them.
    if profile == "dist" {
        let root = workspace_root();
        let folders = [root.join("server/src"), root.join("crates/store/src"), cargo_home, target.join(triple)];
        for (name, _) in PROGRAMS {
            check_paths(&folder.join(name), &folders)?;
        }
    }
    Ok(folder)
}

/// Fails if a program names a folder of this machine: elsewhere, the same source would give another program.
fn check_paths(program: &Path, folders: &[PathBuf]) -> Result<(), String> {
    let bytes = fs::read(program).map_err(|error| format!("{}: {error}", program.display()))?;
    let text = String::from_utf8_lossy(&bytes);
    match folders.iter().find(|folder| text.contains(&*folder.to_string_lossy())) {
        Some(folder) => Err(format!("{} contains the path {}", program.display(), folder.display())),
        None => Ok(()),
    }
}

fn load(platform: &Platform, folder: &Path, name: &'static str, etcd_name: &'static str) -> Result<Program, String> {
    let path = folder.join(name);
    let completions = |shell| Ok((shell, platform.ask(&path, &["completion", shell])?));
    Ok(Program {
        name,
        etcd_name,
        binary: fs::read(&path).map_err(|error| format!("{}: {error}", path.display()))?,
        manual: platform.ask(&path, &["__manual"])?,
        completions: if name == "kvorum" {
            Vec::new()
        } else {
            SHELLS.into_iter().map(completions).collect::<Result<_, String>>()?
        },
    })
}
