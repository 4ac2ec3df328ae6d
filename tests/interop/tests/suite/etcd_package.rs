//! Our Debian package keeps apt from purging etcd's package while that would delete data of Kvorum. The real apt runs
//! on a list of packages of its own, and with `true` in place of dpkg.

use std::fs;
use std::process::Command;

use kvorum_testkit::{Folder, command, tools};

const INSTALLED_SCRIPT: &str = "/usr/lib/kvorum/guard-etcd-data";

fn apt_get(root: &Folder, line: &str) -> command::Outcome {
    let mut apt = Command::new("apt-get");
    apt.env("APT_CONFIG", root.join("apt.conf")).arg("--yes").args(line.split(' '));
    command::finish(apt, "")
}

fn prepare() -> Folder {
    let root = Folder::new();
    for folder in ["etc/apt/apt.conf.d", "var/lib/dpkg", "var/lib/apt", "var/cache/apt", "var/log/apt", "etcd"] {
        fs::create_dir_all(root.join(folder)).expect("the folder is writable");
    }
    let write = |name: &str, text: String| fs::write(root.join(name), text).expect("the folder is writable");

    let package = |name| format!("Package: {name}\nStatus: install ok installed\nVersion: 1\nArchitecture: all\n\n");
    write("var/lib/dpkg/status", package("etcd-server") + &package("other"));
    let path = root.path().display();
    write(
        "apt.conf",
        format!(r#"Dir "{path}"; Dir::State::status "{path}/var/lib/dpkg/status"; Dir::Bin::dpkg "/bin/true";"#),
    );

    let packaging = tools::workspace_root().join("packaging/debian");
    let script = packaging.join("guard-etcd-data").display().to_string();
    let settings = fs::read_to_string(packaging.join("apt.conf")).expect("the file is committed");
    let settings = settings.replacen(INSTALLED_SCRIPT, &format!("{script} {path}/etcd"), 1);
    write("etc/apt/apt.conf.d/50kvorum", settings.replace(INSTALLED_SCRIPT, &script));
    root
}

#[test]
fn apt_purges_etcd_only_if_that_deletes_no_data_of_kvorum() {
    let Some(_) = tools::or_skip(tools::program("apt-get")) else { return };
    let root = prepare();
    apt_get(&root, "purge etcd-server").check(0, &[]);

    let database = root.join("etcd/default/member/backend");
    fs::create_dir_all(&database).and_then(|()| fs::write(database.join("data.mdb"), "")).expect("it is writable");
    for line in ["purge etcd-server", "remove --purge other etcd-server"] {
        let outcome = apt_get(&root, line);
        assert!(outcome.code != 0 && outcome.errors.contains("would delete data of Kvorum"), "{}", outcome.errors);
    }
    apt_get(&root, "remove etcd-server").check(0, &[]);
    apt_get(&root, "purge other").check(0, &[]);
}
