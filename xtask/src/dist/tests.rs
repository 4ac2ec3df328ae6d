//! Packs small files that pretend to be programs, and reads the packages with the tools that users have.

use std::fs;
use std::path::Path;
use std::process::Command;

use kvorum_testkit::tools;
use serde_json::Value;

use super::linked::Library;
use super::programs::Program;
use super::*;

fn release() -> Release {
    let program = |name, etcd_name, completions| Program {
        name,
        etcd_name,
        binary: format!("#!/bin/sh\necho {name}\n").into_bytes(),
        manual: format!(".TH {name} 1\n"),
        completions,
    };
    let library = Library {
        name: "bytes".to_owned(),
        version: "1.0.0".to_owned(),
        licence: "MIT".to_owned(),
        checksum: Some("ab".repeat(32)),
        texts: [("LICENSE".to_owned(), "Copyright".to_owned())].into(),
    };
    Release {
        version: "1.2.3".to_owned(),
        architecture: "x86_64".to_owned(),
        time: 1_700_000_000,
        revision: "0123abcde".to_owned(),
        programs: vec![
            program("kvorum", "etcd", Vec::new()),
            program("kvorumctl", "etcdctl", vec![("bash", "complete".to_owned())]),
        ],
        licences: linked::licences(std::slice::from_ref(&library)).expect("there is a licence"),
        bill_of_materials: linked::bill_of_materials(&[library], "1.2.3", 1_700_000_000),
    }
}

/// Writes the packages to a folder.
fn packed(folder: &Path) -> Vec<(String, Vec<u8>)> {
    let packages = packages(&release()).expect("packing fake programs succeeds");
    write(&folder.join("packages"), &packages).expect("the folder is writable");
    packages
}

fn run(folder: &Path, program: &Path, arguments: &[&str]) -> String {
    tools::run(Command::new(program).current_dir(folder.join("packages")).args(arguments)).expect("the tool succeeds")
}

#[test]
fn the_same_release_gives_the_same_bytes() {
    let folder = tempfile::tempdir().expect("a folder");
    let first = packed(folder.path());
    assert!(first == packed(folder.path()));
    let names: Vec<&str> = first.iter().map(|(name, _)| name.as_str()).collect();
    assert_eq!(names, ["kvorum-1.2.3-linux-amd64.tar.gz", "kvorum-1.2.3-image-amd64.tar", "kvorum_1.2.3_amd64.deb"]);
}

#[test]
#[ignore = "needs tar and sha256sum"]
fn tar_and_sha256sum_read_the_archive() {
    let Some(tar) = tools::or_skip(tools::program("tar")) else { return };
    let Some(sha256sum) = tools::or_skip(tools::program("sha256sum")) else { return };
    let folder = tempfile::tempdir().expect("a folder");
    packed(folder.path());
    assert!(run(folder.path(), &sha256sum, &["--check", "SHA256SUMS"]).matches(": OK").count() == 3);
    let archive = "kvorum-1.2.3-linux-amd64.tar.gz";
    let listed = run(folder.path(), &tar, &["--utc", "--numeric-owner", "-tvzf", archive]);
    let program = listed.lines().find(|line| line.ends_with("/kvorum")).expect("the archive contains the server");
    assert!(program.starts_with("-rwxr-xr-x 0/0 ") && program.contains("2023-11-14 22:13"), "{program}");
    run(folder.path(), &tar, &["-xzf", archive]);
    let unpacked = folder.path().join("packages/kvorum-1.2.3-linux-amd64");
    let sums = tools::run(Command::new(sha256sum).current_dir(&unpacked).args(["--check", "SHA256SUMS"]));
    assert!(sums.is_ok_and(|sums| sums.contains("kvorumctl: OK") && sums.contains("completions/kvorumctl.bash: OK")));
}

#[test]
#[ignore = "needs dpkg"]
fn dpkg_reads_the_debian_package() {
    let Some(dpkg_deb) = tools::or_skip(tools::program("dpkg-deb")) else { return };
    let folder = tempfile::tempdir().expect("a folder");
    packed(folder.path());
    let package = "kvorum_1.2.3_amd64.deb";
    let fields = run(folder.path(), &dpkg_deb, &["--field", package, "Package", "Version", "Architecture"]);
    assert_eq!(fields, "Package: kvorum\nVersion: 1.2.3\nArchitecture: amd64\n");
    run(folder.path(), &dpkg_deb, &["--extract", package, "root"]);
    run(folder.path(), &dpkg_deb, &["--control", package, "control"]);
    let root = folder.path().join("packages/root");
    assert_eq!(fs::read(root.join("usr/bin/kvorum")).expect("the server"), release().programs[0].binary);
    let configuration = fs::read_to_string(folder.path().join("packages/control/conffiles")).expect("a list");
    assert!(configuration.lines().all(|path| root.join(&path[1..]).is_file()), "{configuration}");
}

/// Follows the references that container engines follow, and checks the hash of everything on the way.
#[test]
fn both_formats_of_the_image_lead_to_the_same_files() {
    let packages = packages(&release()).expect("packing succeeds");
    let blobs = entries(&packages[1].1);
    let blob = |path: &str| &blobs.iter().find(|(name, _)| name == path).expect("a file that is referred to exists").1;
    let json = |path: &str| serde_json::from_slice::<Value>(blob(path)).expect("JSON");
    let follow = |description: &Value| {
        let hash = description["digest"].as_str().and_then(|digest| digest.strip_prefix("sha256:")).expect("a hash");
        let path = format!("blobs/sha256/{hash}");
        assert_eq!(
            (sha256(blob(&path)).as_str(), Some(blob(&path).len() as u64)),
            (hash, description["size"].as_u64())
        );
        path
    };
    let index = json("index.json");
    let for_docker = json("manifest.json");
    let variants = [("1.2.3", "65532:65532"), ("1.2.3-root", "0:0"), ("1.2.3-bitnami", "1001:0")];
    for (number, (tag, user)) in variants.into_iter().enumerate() {
        let reference = &index["manifests"][number];
        assert_eq!(reference["annotations"]["org.opencontainers.image.ref.name"], tag);
        let manifest = json(&follow(reference));
        let configuration = follow(&manifest["config"]);
        let layer = follow(&manifest["layers"][0]);
        assert_eq!(for_docker[number]["RepoTags"][0], format!("kvorum:{tag}"));
        assert_eq!(
            (&for_docker[number]["Config"], &for_docker[number]["Layers"][0]),
            (&configuration.clone().into(), &layer.clone().into())
        );
        assert_eq!(json(&configuration)["config"]["User"], user);
        assert_eq!(json(&configuration)["config"]["Env"][1], "_KVORUM_IMAGE_ROOT=/");
        let mut files = Vec::new();
        std::io::Read::read_to_end(&mut flate2::read::GzDecoder::new(blob(&layer).as_slice()), &mut files)
            .expect("gzip");
        assert_eq!(json(&configuration)["rootfs"]["diff_ids"][0], format!("sha256:{}", sha256(&files)));
        let names: Vec<String> = entries(&files).into_iter().map(|(name, _)| name).collect();
        let of_etcd = ["usr/local/bin/etcd", "usr/local/bin/etcdctl", "var/lib/etcd/", "tmp/", "etc/passwd"];
        for name in of_etcd.into_iter().chain(["bitnami/etcd/data/", "opt/bitnami/etcd/bin/etcdctl", "bin/sh"]) {
            assert!(names.iter().any(|found| found == name), "{name}: {names:?}");
        }
    }
}

fn entries(archive: &[u8]) -> Vec<(String, Vec<u8>)> {
    let mut archive = tar::Archive::new(archive);
    let entries = archive.entries().expect("a tar archive");
    let read = |entry: std::io::Result<tar::Entry<'_, &[u8]>>| {
        let mut entry = entry.expect("an entry");
        let mut bytes = Vec::new();
        std::io::Read::read_to_end(&mut entry, &mut bytes).expect("its content");
        (entry.path().expect("a path").display().to_string(), bytes)
    };
    entries.map(read).collect()
}
