//! The package for Debian and what is derived from it. It installs a service that is not started: a member that starts
//! before it is configured would create a cluster of its own.

use std::io;

use super::Release;
use super::files::{Tree, gzip};

macro_rules! packaging {
    ($file:literal) => {
        include_str!(concat!("../../../packaging/", $file))
    };
}

pub fn make(release: &Release) -> io::Result<(String, Vec<u8>)> {
    let architecture = match release.go_architecture() {
        "ppc64le" => "ppc64el",
        "arm" => "armhf",
        other => other,
    };
    let files = files(release)?;
    let kibibytes = files.files().map(|(_, bytes)| bytes.len().div_ceil(1024)).sum::<usize>();
    let mut control = Tree::default();
    let fields = packaging!("debian/control")
        .replace("VERSION", &release.version)
        .replace("ARCHITECTURE", architecture)
        .replace("SIZE", &kibibytes.to_string());
    control.file("control", 0o644, fields);
    control.file("conffiles", 0o644, "/etc/default/kvorum\n");
    control.file("postinst", 0o755, packaging!("debian/postinst"));
    control.file("prerm", 0o755, packaging!("debian/prerm"));
    control.file("postrm", 0o755, packaging!("debian/postrm"));
    let members = [
        ("debian-binary", b"2.0\n".to_vec()),
        ("control.tar.gz", gzip(&control.tar("./", release.time)?)?),
        ("data.tar.gz", gzip(&files.tar("./", release.time)?)?),
    ];
    Ok((format!("kvorum_{}_{architecture}.deb", release.version), ar(&members, release.time)))
}

fn files(release: &Release) -> io::Result<Tree> {
    let mut tree = Tree::default();
    for program in &release.programs {
        let name = program.name;
        tree.file(&format!("usr/bin/{name}"), 0o755, program.binary.as_slice());
        tree.file(&format!("usr/share/man/man1/{name}.1.gz"), 0o644, gzip(program.manual.as_bytes())?);
        for (shell, script) in &program.completions {
            let path = match *shell {
                "bash" => format!("usr/share/bash-completion/completions/{name}"),
                "fish" => format!("usr/share/fish/vendor_completions.d/{name}.fish"),
                "zsh" => format!("usr/share/zsh/vendor-completions/_{name}"),
                _ => continue,
            };
            tree.file(&path, 0o644, script.as_str());
        }
    }
    tree.file("usr/bin/kvorum-check-service", 0o755, packaging!("kvorum-check-service"));
    tree.file("usr/lib/kvorum/guard-etcd-data", 0o755, packaging!("debian/guard-etcd-data"));
    // Not a conffile: it must go with its script, or apt would fail after `apt remove kvorum`.
    tree.file("etc/apt/apt.conf.d/50kvorum", 0o644, packaging!("debian/apt.conf"));
    tree.file("etc/default/kvorum", 0o644, packaging!("kvorum.default"));
    tree.file("lib/systemd/system/kvorum.service", 0o644, packaging!("kvorum.service"));
    let documents = "usr/share/doc/kvorum";
    tree.file(&format!("{documents}/copyright"), 0o644, packaging!("debian/copyright"));
    tree.file(&format!("{documents}/LICENSES-OF-LIBRARIES.txt.gz"), 0o644, gzip(release.licences.as_bytes())?);
    tree.file(&format!("{documents}/CHANGELOG.md.gz"), 0o644, gzip(include_bytes!("../../../CHANGELOG.md"))?);
    tree.file(&format!("{documents}/kvorum.cdx.json"), 0o644, release.bill_of_materials.as_str());
    Ok(tree)
}

/// An archive as `ar` writes it.
fn ar(members: &[(&str, Vec<u8>)], time: u64) -> Vec<u8> {
    let mut archive = b"!<arch>\n".to_vec();
    for (name, bytes) in members {
        let header = format!("{name:<16}{time:<12}{:<6}{:<6}{:<8}{:<10}`\n", 0, 0, "100644", bytes.len());
        archive.extend_from_slice(header.as_bytes());
        archive.extend_from_slice(bytes);
        if bytes.len() % 2 == 1 {
            archive.push(b'\n');
        }
    }
    archive
}
