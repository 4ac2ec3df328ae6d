//! Builds etcd's e2e tests, and runs one of them in namespaces of its own.
//!
//! The tests use fixed ports and name foreign addresses, so each gets a network with only the loopback interface. The
//! test program is process 1 of its PID namespace: when it ends, the kernel kills the members that it has left behind.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use kvorum_testkit::{Folder, tools};

/// Tests whose names begin like this run `etcd --version`, and then skip themselves if the goroutine that has read its
/// output still exists. On one thread, that goroutine ends before the test goes on. The members keep all processors.
const ON_ONE_THREAD: &str = "TestDowngrade";

pub struct Suite {
    program: PathBuf,
    /// Links to the files that the tests use, laid out like etcd's repository.
    root: Folder,
}

impl Suite {
    /// Tests the programs in this folder, or those of the workspace.
    pub fn prepare(programs: Option<&Path>) -> Result<Suite, String> {
        tools::run(isolated(Path::new("curl")).arg("--version"))
            .map_err(|error| format!("the tests need unshare, ip, curl and the right to create namespaces: {error}"))?;
        let [server, ctl, utl] = match programs {
            Some(folder) if folder.join("kvorum").exists() => {
                ["kvorum", "kvorumctl", "kvorumutl"].map(|name| folder.join(name))
            }
            Some(folder) => ["etcd", "etcdctl", "etcdutl"].map(|name| folder.join(name)),
            None => [tools::kvorum(), tools::kvorumctl(), tools::kvorumutl()],
        };

        let root = Folder::new();
        for folder in ["bin", "tests"] {
            fs::create_dir_all(root.join(folder)).map_err(|error| format!("{}: {error}", root.display()))?;
        }
        let link = |name: &str, file: PathBuf| {
            let linked = file.canonicalize().and_then(|file| symlink(file, root.join(name)));
            linked.map_err(|error| format!("{}: {error}", file.display()))
        };
        link("bin/etcd", server)?;
        link("bin/etcdctl", ctl)?;
        link("bin/etcdutl", utl)?;
        link("bin/etcd-last-release", tools::previous_etcd()?)?;
        link("etcd.conf.yml.sample", tools::etcd_source()?.join("etcd.conf.yml.sample"))?;
        link("tests/fixtures", tools::etcd_tests_source()?.join("fixtures"))?;

        Ok(Suite { program: tools::etcd_e2e_tests()?, root })
    }

    /// The names of all tests, without subtests.
    pub fn list(&self) -> Result<Vec<String>, String> {
        let names = tools::run(isolated(&self.program).arg("-test.list=^Test"))?;
        Ok(names.lines().map(str::to_owned).collect())
    }

    /// Returns how the test program ended, and its output, which also stays in `log`.
    pub fn run(&self, test: &str, time_max: Duration, log: &Path) -> io::Result<(ExitStatus, String)> {
        // This folder stands for `tests/e2e`. Tests find their files relative to it, and some write into it.
        let folder = Folder::below(&self.root.join("tests"))?;
        let temporary = Folder::new();
        let output = File::create(log)?;

        let mut command = isolated(&self.program);
        command.args(["-test.v=test2json", "-test.run", &format!("^{test}$")]);
        command.arg(format!("-test.timeout={}s", time_max.as_secs()));
        if test.starts_with(ON_ONE_THREAD) {
            command.arg("-test.cpu=1");
        }
        command.current_dir(&folder).env("TMPDIR", temporary.path());
        let status = command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output).status()?;
        Ok((status, String::from_utf8_lossy(&fs::read(log)?).into_owned()))
    }
}

fn isolated(program: &Path) -> Command {
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--net", "--pid", "--mount-proc", "--kill-child"]);
    command.args(["sh", "-c", r#"ip link set lo up && exec "$0" "$@""#]).arg(program);
    // Variables such as `ETCD_NAME` or `https_proxy` would configure the programs under test.
    command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
    command
}
