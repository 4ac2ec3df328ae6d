//! Container images, in one file that is both an OCI layout and what `docker load` takes. All have the same files. One
//! runs as a user without rights, one as root like etcd's image, and one as the user of Bitnami's image.

use std::io;
use std::time::{Duration, UNIX_EPOCH};

use kvorum_base::calendar::utc_text;
use pem::{EncodeConfig, LineEnding, Pem, encode_config};
use serde_json::{Value, json};

use super::archive::add_documents;
use super::files::{Owner, ROOT, Tree, gzip};
use super::{Release, sha256};

/// The user and group `nonroot` of the images that etcd's is built on, so that volumes can be shared.
const USER: u64 = 65532;

const DATA_FOLDER: &str = "var/lib/etcd";

/// The second variable lets the server take the settings of Bitnami's image.
const VARIABLES: &[&str] =
    &["PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "_KVORUM_IMAGE_ROOT=/"];

struct Variant {
    /// What follows the version in the tag.
    suffix: &'static str,
    user: &'static str,
    working_folder: &'static str,
    variables: &'static [&'static str],
}

const VARIANTS: [Variant; 3] = [
    Variant { suffix: "", user: "65532:65532", working_folder: DATA_FOLDER, variables: &[] },
    Variant { suffix: "-root", user: "0:0", working_folder: DATA_FOLDER, variables: &[] },
    Variant {
        suffix: "-bitnami",
        user: "1001:0",
        working_folder: "opt/bitnami/etcd",
        variables: &["ALLOW_NONE_AUTHENTICATION=no"],
    },
];

/// Manifest, configuration and layers by the hash of their content, as both formats name them.
#[derive(Default)]
struct Blobs(Tree);

impl Blobs {
    /// Adds a blob and returns its description.
    fn add(&mut self, media_type: &str, bytes: Vec<u8>) -> Value {
        let hash = sha256(&bytes);
        let description = json!({
            "mediaType": media_type,
            "digest": format!("sha256:{hash}"),
            "size": bytes.len(),
        });
        self.0.file(&format!("blobs/sha256/{hash}"), 0o644, bytes);
        description
    }
}

/// Where docker finds a blob.
fn path(description: &Value) -> String {
    let digest = description["digest"].as_str().unwrap_or_default();
    format!("blobs/{}", digest.replace(':', "/"))
}

pub fn make(release: &Release) -> io::Result<(String, Vec<u8>)> {
    let layer = files(release).tar("", release.time)?;
    let layer_hash = sha256(&layer);
    let mut blobs = Blobs::default();
    let layer = blobs.add("application/vnd.oci.image.layer.v1.tar+gzip", gzip(&layer)?);
    let mut for_oci = Vec::new();
    let mut for_docker = Vec::new();
    for variant in &VARIANTS {
        let tag = format!("{}{}", release.version, variant.suffix);
        let configuration = configuration(release, &layer_hash, variant).to_string();
        let configuration = blobs.add("application/vnd.oci.image.config.v1+json", configuration.into_bytes());
        for_docker.push(json!({
            "Config": path(&configuration),
            "RepoTags": [format!("kvorum:{tag}")],
            "Layers": [path(&layer)],
        }));
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": "application/vnd.oci.image.manifest.v1+json",
            "config": configuration,
            "layers": [layer],
        });
        let mut manifest = blobs.add("application/vnd.oci.image.manifest.v1+json", manifest.to_string().into_bytes());
        manifest["platform"] = json!({ "architecture": release.go_architecture(), "os": "linux" });
        manifest["annotations"] = json!({
            "org.opencontainers.image.ref.name": tag,
            "io.containerd.image.name": format!("docker.io/library/kvorum:{tag}"),
        });
        for_oci.push(manifest);
    }
    let Blobs(mut tree) = blobs;
    let index = json!({
        "schemaVersion": 2,
        "mediaType": "application/vnd.oci.image.index.v1+json",
        "manifests": for_oci,
    });
    tree.file("index.json", 0o644, index.to_string());
    tree.file("oci-layout", 0o644, r#"{"imageLayoutVersion":"1.0.0"}"#);
    tree.file("manifest.json", 0o644, Value::from(for_docker).to_string());
    let name = format!("kvorum-{}-image-{}.tar", release.version, release.go_architecture());
    Ok((name, tree.tar("", release.time)?))
}

/// How the image runs. Programs that start etcd's image rely on all of this: ports, working directory, PATH.
fn configuration(release: &Release, layer_hash: &str, variant: &Variant) -> Value {
    let variables = [VARIABLES, variant.variables].concat();
    let created = utc_text(UNIX_EPOCH + Duration::from_secs(release.time));
    json!({
        "created": created,
        "architecture": release.go_architecture(),
        "os": "linux",
        "config": {
            "User": variant.user,
            "Env": variables,
            "Cmd": ["/usr/local/bin/kvorum"],
            "WorkingDir": format!("/{}", variant.working_folder),
            "ExposedPorts": { "2379/tcp": {}, "2380/tcp": {} },
            "Labels": {
                "org.opencontainers.image.title": "kvorum",
                "org.opencontainers.image.version": release.version,
                "org.opencontainers.image.revision": release.revision,
                "org.opencontainers.image.licenses": "Apache-2.0",
            },
        },
        "rootfs": { "type": "layers", "diff_ids": [format!("sha256:{layer_hash}")] },
        "history": [{ "created": created, "created_by": "cargo xtask dist" }],
    })
}

/// The files of the images: the programs, and what the C library and TLS read.
fn files(release: &Release) -> Tree {
    let mut tree = Tree::default();
    for program in &release.programs {
        tree.file(&format!("usr/local/bin/{}", program.name), 0o755, program.binary.as_slice());
        tree.link(&format!("usr/local/bin/{}", program.etcd_name), program.name);
    }
    add_documents(&mut tree, "usr/share/doc/kvorum/", release);
    let passwd =
        format!("root:x:0:0:root:/root:/sbin/nologin\nnonroot:x:{USER}:{USER}:nonroot:/{DATA_FOLDER}:/sbin/nologin\n");
    tree.file("etc/passwd", 0o644, passwd);
    tree.file("etc/group", 0o644, format!("root:x:0:\nnonroot:x:{USER}:\n"));
    tree.file("etc/nsswitch.conf", 0o644, "hosts: files dns\n");
    // Engines replace it.
    tree.file("etc/hosts", 0o644, "127.0.0.1 localhost\n::1 localhost\n");
    tree.file("etc/ssl/certs/ca-certificates.crt", 0o644, certificate_authorities());
    tree.folder("root", 0o700, ROOT);
    tree.folder("tmp", 0o1777, ROOT);
    // Open to root as its owner, because root may have no special rights in a container, and to the other user as its
    // group.
    tree.folder(DATA_FOLDER, 0o770, Owner { group: USER, ..ROOT });
    add_paths_of_bitnami(&mut tree, release);
    tree
}

/// The paths that Compose files for Bitnami's image use.
fn add_paths_of_bitnami(tree: &mut Tree, release: &Release) {
    // A new volume gets the owner of the folder on which it is mounted. The other two users have root's group.
    for folder in ["bitnami/etcd", "bitnami/etcd/data", "opt/bitnami/etcd"] {
        tree.folder(folder, 0o775, Owner { user: USER, ..ROOT });
    }
    for program in &release.programs {
        tree.link(&format!("opt/bitnami/etcd/bin/{}", program.etcd_name), &format!("/usr/local/bin/{}", program.name));
    }
    // Under the name `sh`, the server runs the command of a health check.
    for path in ["opt/bitnami/scripts/etcd/run.sh", "bin/sh"] {
        tree.link(path, "/usr/local/bin/kvorum");
    }
}

/// The authorities that Mozilla trusts.
fn certificate_authorities() -> String {
    let lines = EncodeConfig::new().set_line_ending(LineEnding::LF);
    let certificates = webpki_root_certs::TLS_SERVER_ROOT_CERTS.iter();
    certificates.map(|certificate| encode_config(&Pem::new("CERTIFICATE", certificate.as_ref()), lines)).collect()
}
