//! Finds the programs that a test needs: the server under test, `etcdctl`, Go and what is built with it. If a program
//! is missing, the test prints a line and is skipped, unless [`REQUIRE`] is set. A program that exists but fails never
//! skips a test. A basic test, which `cargo xtask test` runs, fails if it looks for an outside program at all.
//!
//! | variable | meaning | default |
//! |---|---|---|
//! | `KVORUM_TEST_SERVER` | path of an etcd-compatible server to test | the workspace's `kvorum`, built if needed |
//! | `KVORUM_REQUIRE_TOOLS` | 1, as in CI: a missing tool (`etcdctl`, Go) fails its tests | the tests are skipped |
//! | `CHROMIUM` | path of Chromium | `chromium` from `PATH` |
//! | `KVORUM_TEST_ETCD` | path of an etcd 3.7 to compare with | `etcd` from `PATH` if it is 3.7, else built with Go |
//! | `KVORUM_TEST_ETCD_SOURCE` | path of the source of etcd 3.7, for its sample configuration | downloaded with Go |
//! | `KVORUM_TEST_ETCD_36` | path of an etcd 3.6 to form clusters with | built with Go |
//! | `KVORUM_TEST_ETCD_35` | path of an etcd 3.5 whose data are migrated | built with Go |

use std::collections::BTreeSet;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;
use std::time::SystemTime;

/// If this variable is 1, a missing program fails the test instead of skipping it.
pub const REQUIRE: &str = "KVORUM_REQUIRE_TOOLS";

/// `cargo xtask test` sets this variable for the basic tests, whose result must not depend on what is installed.
pub const BASIC: &str = "KVORUM_TEST_BASIC";

/// Path of an etcd-compatible binary to test instead of the workspace's `kvorum`.
pub const SERVER: &str = "KVORUM_TEST_SERVER";

/// Path of a real etcd 3.7, for tests that run one as a separate process.
pub const ETCD: &str = "KVORUM_TEST_ETCD";

/// Path of the source of etcd 3.7.
pub const ETCD_SOURCE: &str = "KVORUM_TEST_ETCD_SOURCE";

/// Path of an etcd 3.6 to form clusters with.
pub const PREVIOUS: &str = "KVORUM_TEST_ETCD_36";

/// Path of an etcd 3.5 whose data are migrated.
pub const ETCD_35: &str = "KVORUM_TEST_ETCD_35";

/// Returns the tool, or prints why the test is skipped. There is no other way to skip a test, so CI skips none.
///
/// # Panics
/// If the tool is missing and [`REQUIRE`] is 1, and always in a basic test.
#[track_caller]
pub fn or_skip<T>(tool: Result<T, String>) -> Option<T> {
    refuse_in_basic_test();
    match tool {
        Ok(tool) => Some(tool),
        Err(reason) => {
            assert!(std::env::var(REQUIRE).as_deref() != Ok("1"), "{reason}, and {REQUIRE}=1 forbids skipping");
            // Not with `println!`, whose output is hidden when a test passes.
            let line = format!("{} SKIPPED: {reason}\n", std::thread::current().name().unwrap_or("a test"));
            std::io::stderr().write_all(line.as_bytes()).expect("a skipped test can be reported");
            None
        }
    }
}

#[track_caller]
fn refuse_in_basic_test() {
    assert!(
        std::env::var_os(BASIC).is_none(),
        "a basic test depends on what is installed; mark it with #[ignore = \"needs …\"] to make it an extended test"
    );
}

/// Reads a number from an environment variable.
pub fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok().and_then(|text| text.parse().ok())
}

/// The server under test: [`SERVER`], or the workspace's `kvorum`.
pub fn server_under_test() -> PathBuf {
    path_from_env(SERVER).unwrap_or_else(kvorum)
}

/// The workspace's `kvorum`, built in the profile of this test if it is out of date.
pub fn kvorum() -> PathBuf {
    static PROGRAM: OnceLock<PathBuf> = OnceLock::new();
    PROGRAM.get_or_init(|| build_workspace_program("server", "kvorum")).clone()
}

/// The workspace's `kvorumctl`, built in the profile of this test if it is out of date.
pub fn kvorumctl() -> PathBuf {
    static PROGRAM: OnceLock<PathBuf> = OnceLock::new();
    PROGRAM.get_or_init(|| build_workspace_program("ctl", "kvorumctl")).clone()
}

/// The workspace's `kvorumutl`, built in the profile of this test if it is out of date.
pub fn kvorumutl() -> PathBuf {
    static PROGRAM: OnceLock<PathBuf> = OnceLock::new();
    PROGRAM.get_or_init(|| build_workspace_program("ctl", "kvorumutl")).clone()
}

/// Adds the folder of a crate, and those of the workspace's crates that it is built from.
fn add_crate(name: &str, folders: &mut BTreeSet<PathBuf>) {
    let folder = workspace_root().join("crates").join(name);
    let folder = if folder.exists() { folder } else { workspace_root().join(name) };
    let manifest = std::fs::read_to_string(folder.join("Cargo.toml")).expect("a crate's folder has its name");
    if folders.insert(folder) {
        let lines = manifest.lines().take_while(|line| *line != "[dev-dependencies]");
        let dependencies = lines.filter_map(|line| line.strip_prefix("kvorum-")?.split(['.', ' ']).next());
        dependencies.for_each(|dependency| add_crate(dependency, folders));
    }
}

/// What a crate is built from.
const SOURCES: [&str; 4] = ["src", "build.rs", "Cargo.toml", "Cargo.lock"];

fn build_workspace_program(of_crate: &str, program: &str) -> PathBuf {
    // For the programs of the package under test, cargo has already built them and sets this variable.
    if let Some(built) = path_from_env(&format!("CARGO_BIN_EXE_{program}")) {
        return built;
    }
    // `cargo test --workspace` has built it too, with more features of libraries: `cargo build` would start anew.
    let built = profile_folder().join(program);
    let mut folders = BTreeSet::from([workspace_root()]);
    add_crate(of_crate, &mut folders);
    let sources = folders.iter().flat_map(|folder| SOURCES.map(|name| folder.join(name)));
    if last_change(&built) > sources.filter_map(|source| last_change(&source)).max() {
        return built;
    }
    let mut build = Command::new(cargo());
    build.current_dir(workspace_root()).args(["build", "--quiet", "--bin", program]);
    build.args(["--profile", if profile_folder().ends_with("release") { "release" } else { "test" }]);
    build.env("CARGO_TARGET_DIR", target_folder());
    // `cargo test` sets these for the test. A build script may watch them, so that its crate and all above it would
    // be built again.
    for (name, _) in std::env::vars_os() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_", "OUT_DIR"].iter().any(|start| name.to_string_lossy().starts_with(start)) {
            build.env_remove(name);
        }
    }
    run(&mut build).expect("the programs of the workspace must build");
    built
}

/// `etcdctl` from `PATH`.
pub fn etcdctl() -> Result<PathBuf, String> {
    on_path("etcdctl").ok_or_else(|| "etcdctl not installed".to_owned())
}

/// Every `etcdctl` in `PATH`: versions differ in how they use gRPC.
pub fn all_etcdctl() -> Result<Vec<PathBuf>, String> {
    let mut found: Vec<PathBuf> = all_on_path("etcdctl").iter().filter_map(|file| file.canonicalize().ok()).collect();
    found.sort();
    found.dedup();
    if found.is_empty() { Err("etcdctl not installed".to_owned()) } else { Ok(found) }
}

/// An etcd 3.7 server: the program in [`ETCD`], else what [`released`] finds.
pub fn etcd() -> Result<PathBuf, String> {
    path_from_env(ETCD).map_or_else(|| released("etcd"), Ok)
}

/// The root of the source of etcd 3.7. Folders that are Go modules of their own may be missing.
pub fn etcd_source() -> Result<PathBuf, String> {
    if let Some(source) = path_from_env(ETCD_SOURCE) {
        return Ok(source);
    }
    // Outside of our modules, so that Go does not change their files.
    download_go_module(ETCD_ROOT, &target_folder())
}

/// The source of etcd's tests, with their certificates.
pub fn etcd_tests_source() -> Result<PathBuf, String> {
    download_go_module(ETCD_TESTS, &workspace_root().join(E2E_MODULE))
}

/// Builds the test program that contains etcd's e2e tests.
pub fn etcd_e2e_tests() -> Result<PathBuf, String> {
    build_go(E2E_MODULE, "e2e.test", &format!("{ETCD_TESTS}/e2e"))
}

/// Returns the folder of the module's source. A module without a version gets the one of the `go.mod` in `folder`.
fn download_go_module(module: &str, folder: &Path) -> Result<PathBuf, String> {
    let module = run(Command::new(program("go")?).current_dir(folder).args(["mod", "download", "-json", module]))?;
    let module: serde_json::Value = serde_json::from_str(&module).expect("Go prints JSON");
    Ok(module["Dir"].as_str().expect("a downloaded module has a folder").into())
}

/// The `etcd` in `PATH`, of any version; Debian ships 3.4.
pub fn installed_etcd() -> Result<PathBuf, String> {
    on_path("etcd").ok_or_else(|| "etcd not installed".to_owned())
}

/// An etcd 3.6 server: the program in [`PREVIOUS`], or built with Go.
pub fn previous_etcd() -> Result<PathBuf, String> {
    path_from_env(PREVIOUS).map_or_else(|| build_go("tests/clients/etcd-3.6", "etcd", ETCD_SERVER), Ok)
}

/// An etcd 3.5 server: the program in [`ETCD_35`], or built with Go.
pub fn etcd_35() -> Result<PathBuf, String> {
    path_from_env(ETCD_35).map_or_else(|| build_go("tests/clients/etcd-3.5", "etcd", ETCD_SERVER), Ok)
}

/// An etcd 3.4 server from `PATH`.
pub fn etcd_34() -> Result<PathBuf, String> {
    release_on_path("etcd", "3.4").ok_or_else(|| "etcd 3.4 not installed".to_owned())
}

/// An `etcdctl` 3.4 from `PATH`.
pub fn etcdctl_34() -> Result<PathBuf, String> {
    release_on_path("etcdctl", "3.4").ok_or_else(|| "etcdctl 3.4 not installed".to_owned())
}

fn path_from_env(variable: &str) -> Option<PathBuf> {
    std::env::var_os(variable).filter(|path| !path.is_empty()).map(PathBuf::from)
}

/// A program of etcd 3.7 (`etcd`, `etcdctl`, `etcdutl`): from `PATH`, or built from the modules in
/// `tests/clients/go/go.mod`.
pub fn released(program: &str) -> Result<PathBuf, String> {
    let package = if program == "etcd" { ETCD_SERVER } else { &format!("go.etcd.io/etcd/{program}/v3") };
    release_on_path(program, "3.7").map_or_else(|| build_go(GO_MODULE, program, package), Ok)
}

fn release_on_path(program: &str, release: &str) -> Option<PathBuf> {
    all_on_path(program).into_iter().find(|file| {
        let version = Command::new(file).arg(if program == "etcd" { "--version" } else { "version" }).output();
        version.is_ok_and(|output| String::from_utf8_lossy(&output.stdout).contains(&format!("ersion: {release}.")))
    })
}

/// The Go package of etcd's server.
const ETCD_SERVER: &str = "go.etcd.io/etcd/server/v3";

/// The Go module at the root of etcd's source. Not every mirror has it for each patch release, so it has its own
/// version.
const ETCD_ROOT: &str = "go.etcd.io/etcd/v3@v3.7.1";

/// The Go module of etcd's tests.
const ETCD_TESTS: &str = "go.etcd.io/etcd/tests/v3";

/// The module that selects the version of [`ETCD_TESTS`]. Its builds are test programs.
const E2E_MODULE: &str = "tests/clients/e2e";

/// The module of the Go programs that need only etcd's code.
const GO_MODULE: &str = "tests/clients/go";

/// The module of the Go programs that need Kubernetes' code.
const KUBERNETES_MODULE: &str = "tests/clients/kubernetes";

/// Builds a Go program of `tests/clients/go/cmd` into the target folder. Returns an error if Go or its modules are not
/// available.
pub fn go_program(name: &str) -> Result<PathBuf, String> {
    build_go(GO_MODULE, name, &format!("./cmd/{name}"))
}

/// Builds a Go program of `tests/clients/kubernetes/cmd`, which contains code of Kubernetes: the first build takes
/// minutes.
pub fn kubernetes_program(name: &str) -> Result<PathBuf, String> {
    build_go(KUBERNETES_MODULE, name, &format!("./cmd/{name}"))
}

fn build_go(module: &str, name: &str, package: &str) -> Result<PathBuf, String> {
    if module != GO_MODULE {
        crate::builds::refuse_in_quick_part(module);
    }
    let go = on_path("go").ok_or_else(|| "go not installed".to_owned())?;
    let source = workspace_root().join(module);
    let folder = target_folder().join(module.replace("tests/clients/", ""));
    let binary = folder.join(name);
    let stamp = folder.join(format!("{name}.built"));
    // Go needs a second to find out that nothing has changed, and hundreds of tests ask.
    let is_built = || binary.exists() && last_change(&stamp) > last_change(&source);
    if is_built() {
        return Ok(binary);
    }
    // Builds take turns, so that shared libraries are compiled once. Only Kubernetes is not waited for, because it
    // takes long.
    let _turn = take_turn(if module == KUBERNETES_MODULE { "kubernetes.lock" } else { "go.lock" });
    std::fs::create_dir_all(&folder).expect("the target folder is writable");
    if is_built() {
        return Ok(binary);
    }
    let modules = Command::new(&go).current_dir(&source).args(["mod", "download"]).output();
    match modules {
        Ok(output) if output.status.success() => {}
        _ => return Err("Go modules cannot be downloaded".to_owned()),
    }
    let mut build = Command::new(&go);
    build.args(if module == E2E_MODULE { &["test", "-c", "-vet=off"][..] } else { &["build"] });
    // Tables for debuggers are of no use here. Inlining in Kubernetes costs the compiler more time than it saves the
    // test.
    let flags = ["-ldflags=-w", "-gcflags=all=-dwarf=false", "-gcflags=k8s.io/...=-dwarf=false -l"];
    build.current_dir(&source).arg("-buildvcs=false").args(flags).arg("-o").arg(&binary).arg(package);
    // With fewer garbage collections, the compiler needs less time.
    build.env("GOGC", "400");
    run(&mut build).expect("the Go programs of the tests must build");
    std::fs::write(stamp, package).expect("the target folder is writable");
    Ok(binary)
}

/// Waits for other tests, also in other processes, until they drop the result of a call with the same name.
fn take_turn(name: &str) -> std::fs::File {
    let lock = std::fs::File::create(target_folder().join(name)).expect("the target folder is writable");
    rustix::fs::flock(&lock, rustix::fs::FlockOperation::LockExclusive).expect("the file can be locked");
    lock
}

/// When a file, or anything in a folder, was last modified; None if it does not exist.
fn last_change(path: &Path) -> Option<SystemTime> {
    let entries = std::fs::read_dir(path).into_iter().flatten().flatten();
    let own = path.metadata().and_then(|metadata| metadata.modified()).ok();
    entries.map(|entry| last_change(&entry.path())).fold(own, Ord::max)
}

/// Programs that drive a web page.
#[derive(Debug)]
pub struct Browser {
    pub chromium: PathBuf,
    pub node: PathBuf,
    /// The folder with the packages that `tests/clients/browser/package.json` names.
    pub modules: PathBuf,
}

/// Chromium from `PATH` or `$CHROMIUM`, and Node.js. npm downloads the packages, once.
pub fn browser() -> Result<Browser, String> {
    let chromium = path_from_env("CHROMIUM").map_or_else(|| program("chromium"), Ok)?;
    let node = program("node")?;
    Ok(Browser { chromium, node, modules: node_modules("browser")? })
}

/// The folder into which npm has installed the packages of `tests/clients/<name>/package.json`.
pub fn node_modules(name: &str) -> Result<PathBuf, String> {
    let npm = program("npm")?;
    install_once(name, "package.json", |folder| {
        run(Command::new(npm).current_dir(folder).args(["install", "--no-audit", "--no-fund"]))
    })
}

/// A Python with the packages of `tests/clients/python/requirements.txt`.
pub fn python_with_clients() -> Result<PathBuf, String> {
    let python = program("python3")?;
    let folder = install_once("python", "requirements.txt", |folder| {
        run(Command::new(python).args(["-m", "venv"]).arg(folder))?;
        run(Command::new(folder.join("bin/pip")).current_dir(folder).args(["install", "-r", "requirements.txt"]))
    })?;
    Ok(folder.join("bin/python"))
}

/// The folder into which Maven has copied the libraries of `tests/clients/java/pom.xml`.
pub fn java_libraries() -> Result<PathBuf, String> {
    let maven = program("mvn")?;
    let folder = install_once("java", "pom.xml", |folder| {
        std::fs::remove_dir_all(folder.join("target")).ok();
        run(Command::new(maven).current_dir(folder).args(["--quiet", "--batch-mode", "dependency:copy-dependencies"]))
    })?;
    Ok(folder.join("target/dependency"))
}

/// Builds `tests/clients/dotnet/Sizes.cs`, and returns the file that `dotnet` runs.
pub fn dotnet_program() -> Result<PathBuf, String> {
    let mut build = Command::new(program("dotnet")?);
    build.args(["build", "Sizes.cs", "--output=built", "--disable-build-servers"]);
    build.env("DOTNET_CLI_TELEMETRY_OPTOUT", "1").env("DOTNET_SYSTEM_GLOBALIZATION_INVARIANT", "1");
    Ok(install_once("dotnet", "Sizes.cs", |folder| run(build.current_dir(folder)))?.join("built/Sizes.dll"))
}

/// Copies the list of packages from `tests/clients/<name>` into a folder, and lets `install` work there, unless the
/// folder has these packages already. Returns the folder.
fn install_once(
    name: &str,
    list: &str,
    install: impl FnOnce(&Path) -> Result<String, String>,
) -> Result<PathBuf, String> {
    let folder = target_folder().join(name);
    let packages =
        std::fs::read(workspace_root().join("tests/clients").join(name).join(list)).expect("it is committed");
    let installed = folder.join("installed");
    let _turn = take_turn(&format!("{name}.lock"));
    if std::fs::read(&installed).ok().as_deref() != Some(&packages[..]) {
        let copied = std::fs::create_dir_all(&folder).and_then(|()| std::fs::write(folder.join(list), &packages));
        copied.expect("the target folder is writable");
        install(&folder).map_err(|error| format!("cannot install tests/clients/{name}/{list}: {error}"))?;
        std::fs::write(installed, packages).expect("the target folder is writable");
    }
    Ok(folder)
}

/// Runs a command until it exits. The error contains its output.
pub fn run(command: &mut Command) -> Result<String, String> {
    let output = command.stdin(Stdio::null()).output().map_err(|error| format!("{command:?}: {error}"))?;
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    if output.status.success() {
        return Ok(stdout);
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(format!("{command:?} failed with {}\nstdout:\n{stdout}\nstderr:\n{stderr}", output.status))
}

/// The root of the workspace's sources.
pub fn workspace_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("this crate is in `tests`").to_path_buf()
}

/// Cargo's target folder, derived from the path of this test executable.
pub fn target_folder() -> PathBuf {
    profile_folder().parent().expect("the profile folder is inside the target folder").to_path_buf()
}

/// The cargo that runs this test.
pub fn cargo() -> PathBuf {
    std::env::var_os("CARGO").map_or_else(|| PathBuf::from("cargo"), PathBuf::from)
}

/// The folder of cargo's profile, such as `target/debug`. A program is in that folder, and a test in its
/// `build/PACKAGE/HASH/out`.
pub fn profile_folder() -> PathBuf {
    let executable = std::env::current_exe().expect("a running test has a path");
    let folder = executable.parent().expect("an executable is in a folder");
    let levels = if folder.ends_with("out") { 4 } else { 0 };
    folder.ancestors().nth(levels).expect("a test is inside a profile folder").to_path_buf()
}

/// A program from `PATH`.
pub fn program(name: &str) -> Result<PathBuf, String> {
    on_path(name).ok_or_else(|| format!("{name} not installed"))
}

fn on_path(program: &str) -> Option<PathBuf> {
    all_on_path(program).into_iter().next()
}

fn all_on_path(program: &str) -> Vec<PathBuf> {
    refuse_in_basic_test();
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).map(|folder| folder.join(program)).filter(|file| file.is_file()).collect()
}
