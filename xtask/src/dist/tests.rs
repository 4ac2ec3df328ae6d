//! Packs small files that pretend to be programs, and reads the packages with the tools that users have.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use kvorum_testkit::{Folder, tools};
use serde_json::Value;

use crate::cargo::{clean_command, workspace_root};

const VERSION: &str = env!("CARGO_PKG_VERSION");
const PROGRAM: &str = "#!/bin/sh\necho \"$@\"\n";

struct Packages {
    folder: PathBuf,
    _target: Folder,
}

impl Packages {
    /// `None` if the test is skipped.
    fn make(umask: &str) -> Option<Self> {
        tools::or_skip(["apt-get", "dpkg-deb", "jq"].into_iter().try_for_each(|name| tools::program(name).map(drop)))?;
        let target = Folder::new();
        for name in ["kvorum", "kvorumctl", "kvorumutl"] {
            fs::write(target.join(name), PROGRAM).expect("the folder is writable");
            fs::set_permissions(target.join(name), fs::Permissions::from_mode(0o700)).expect("the file is ours");
        }

        let mut make = clean_command("sh");
        make.args(["-c", r#"umask "$0" && exec "$1" --programs "$CARGO_TARGET_DIR""#, umask]);
        make.arg(workspace_root().join("packaging/make")).env("CARGO_TARGET_DIR", &*target);
        make.env("SOURCE_DATE_EPOCH", "1700000000").env("KVORUM_GIT_SHA", "0123abcde");
        tools::run(&mut make).expect("the packages are made");
        Some(Self { folder: target.join("packages"), _target: target })
    }

    /// The output of a script that runs in the folder of the packages.
    fn run(&self, script: &str) -> String {
        tools::run(Command::new("sh").current_dir(&self.folder).args(["-ec", script])).expect(script)
    }

    fn json(&self, path: impl AsRef<Path>) -> Value {
        serde_json::from_slice(&fs::read(self.folder.join(path)).expect("the file exists")).expect("JSON")
    }

    /// The path of the blob that a descriptor refers to. Checks its hash and size.
    fn follow(&self, descriptor: &Value) -> String {
        let hash = descriptor["digest"].as_str().and_then(|digest| digest.strip_prefix("sha256:")).expect("a hash");
        let path = format!("blobs/sha256/{hash}");
        assert!(self.run(&format!("sha256sum {path}")).starts_with(hash));
        assert_eq!(descriptor["size"], fs::metadata(self.folder.join(&path)).expect("the blob exists").len());
        path
    }

    /// Unpacks the images' files into `root`.
    fn unpack_image(&self) {
        self.run("tar -xf kvorum-*-image-*.tar");
        let layer = &self.json("manifest.json")[0]["Layers"][0];
        self.run(&format!("mkdir root && tar -xzf {layer} -C root"));
    }
}

#[test]
#[ignore = "needs apt and jq"]
fn the_same_commit_gives_the_same_bytes() {
    let (Some(first), Some(second)) = (Packages::make("022"), Packages::make("077")) else { return };
    assert_eq!(first.run("cat SHA256SUMS"), second.run("cat SHA256SUMS"));

    let architecture = first.run("dpkg --print-architecture");
    let expected = "kvorum-V-image-A.tar: OK\nkvorum-V-linux-A.tar.gz: OK\nkvorum_V_A.deb: OK\n";
    assert_eq!(
        first.run("sha256sum --check SHA256SUMS"),
        expected.replace('A', architecture.trim()).replace('V', VERSION)
    );
}

#[test]
#[ignore = "needs apt and jq"]
fn the_archive_has_programs_checksums_and_the_linked_libraries() {
    let Some(packages) = Packages::make("022") else { return };
    let listed = packages.run("tar --utc --numeric-owner -tvzf kvorum-*.tar.gz");
    let program = listed.lines().find(|line| line.ends_with("/kvorum")).expect("the archive contains the server");
    assert!(program.starts_with("-rwxr-xr-x 0/0 ") && program.contains("2023-11-14 22:13"), "{program}");

    packages.run("mkdir unpacked && tar -xzf kvorum-*.tar.gz --strip-components=1 -C unpacked");
    let sums = packages.run("cd unpacked && sha256sum --check SHA256SUMS");
    assert!(sums.contains("kvorumctl: OK") && sums.contains("completions/kvorumctl.bash: OK"), "{sums}");

    let bill = packages.json("unpacked/kvorum.cdx.json");
    let licences = packages.run("cat unpacked/LICENSES-OF-LIBRARIES.txt");
    let find = |name: &str| bill["components"].as_array().expect("a list").iter().find(|found| found["name"] == name);
    for name in ["glibc", "h2", "lmdb-master-sys"] {
        let version = find(name).and_then(|library| library["version"].as_str()).expect(name);
        assert!(licences.contains(&format!("\n{name} {version} (")), "{name} has no licence text");
    }
    assert_eq!(find("h2").and_then(|library| library["hashes"][0]["content"].as_str()).map(str::len), Some(64));
    for name in ["kvorum-store", "syn", "tonic"] {
        assert_eq!(find(name), None);
    }
}

#[test]
#[ignore = "needs apt and jq"]
fn dpkg_reads_the_debian_package() {
    let Some(packages) = Packages::make("022") else { return };
    let architecture = packages.run("dpkg --print-architecture");
    let fields = packages.run("dpkg-deb --field kvorum_*.deb Package Version Architecture");
    assert_eq!(fields, format!("Package: kvorum\nVersion: {VERSION}\nArchitecture: {architecture}"));

    packages.run("dpkg-deb --raw-extract kvorum_*.deb root");
    assert_eq!(packages.run("cat root/usr/bin/kvorum"), PROGRAM);
    assert_eq!(packages.run("ls root$(cat root/DEBIAN/conffiles)"), "root/etc/default/kvorum\n");
}

/// Follows the references that container engines follow, and checks the hash of everything on the way.
#[test]
#[ignore = "needs apt and jq"]
fn both_formats_of_the_image_lead_to_the_same_files() {
    let Some(packages) = Packages::make("022") else { return };
    packages.unpack_image();
    let (index, for_docker) = (packages.json("index.json"), packages.json("manifest.json"));
    for (number, (suffix, user)) in [("", "65532:65532"), ("-root", "0:0"), ("-bitnami", "1001:0")].iter().enumerate() {
        let reference = &index["manifests"][number];
        assert_eq!(reference["annotations"]["org.opencontainers.image.ref.name"], format!("{VERSION}{suffix}"));
        let manifest = packages.json(packages.follow(reference));
        let (configuration, layer) = (packages.follow(&manifest["config"]), packages.follow(&manifest["layers"][0]));
        assert_eq!(for_docker[number]["RepoTags"][0], format!("kvorum:{VERSION}{suffix}"));
        assert_eq!(for_docker[number]["Config"], configuration);
        assert_eq!(for_docker[number]["Layers"][0], layer);

        let configuration = packages.json(configuration);
        assert_eq!(configuration["config"]["User"], *user);
        assert_eq!(configuration["config"]["Env"][1], "_KVORUM_IMAGE_ROOT=/");
        let hash = packages.run(&format!("gunzip <{layer} | sha256sum"));
        assert_eq!(configuration["rootfs"]["diff_ids"][0], format!("sha256:{}", &hash[..64]));

        let listed = packages.run(&format!("tar --numeric-owner -tvzf {layer} | awk '{{ print $1, $2, $6 }}'"));
        for entry in [
            "lrwxrwxrwx 0/0 usr/local/bin/etcd",
            "lrwxrwxrwx 0/0 usr/local/bin/etcdctl",
            "lrwxrwxrwx 0/0 opt/bitnami/etcd/bin/etcdctl",
            "drwxrwx--- 0/65532 var/lib/etcd/",
            "drwxrwxr-x 65532/0 bitnami/etcd/data/",
            "drwxrwxrwt 0/0 tmp/",
            "-rw-r--r-- 0/0 etc/passwd",
        ] {
            assert!(listed.lines().any(|line| line == entry), "{entry}:\n{listed}");
        }
    }
}

#[test]
#[ignore = "needs apt and jq"]
fn the_image_has_a_shell_for_probes_and_says_where_its_source_is() {
    let Some(packages) = Packages::make("022") else { return };
    packages.unpack_image();
    let probe = r#"PATH=root/bin:root/usr/local/bin root/bin/sh -ec 'etcdctl "$(echo is) healthy" | grep healthy'"#;
    assert_eq!(packages.run(probe), "is healthy\n");
    assert!(!packages.run("readelf --program-headers root/bin/sh").contains("INTERP"), "the shell needs libraries");

    let bill = packages.json("root/usr/share/doc/kvorum/kvorum.cdx.json");
    let shell = bill["components"].as_array().and_then(|all| all.iter().find(|found| found["name"] == "busybox"));
    let version = shell.and_then(|shell| shell["version"].as_str()).expect("scanners learn of the shell");
    assert!(packages.run("cat root/usr/share/doc/busybox-static/README.source").contains(version));
    assert!(packages.run("cat root/usr/share/common-licenses/GPL-2").contains("GNU GENERAL PUBLIC LICENSE"));
}
