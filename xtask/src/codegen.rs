//! Generates `crates/api/src/generated` from `crates/api/proto`. The result is committed, so that building Kvorum needs
//! neither `protoc` nor a build script; `check` fails if it is stale. `write` also updates the book's reference pages,
//! which tests generate from the tables of the server and the tools, and compare.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use protox::prost_reflect::DescriptorPool;

use crate::cargo::{cargo, succeed};
use crate::descriptors;

type Files = BTreeMap<String, String>;

/// Regenerates the committed files.
pub fn write(root: &Path) -> Result<(), String> {
    write_code(root)?;
    write_reference(root)
}

pub fn write_code(root: &Path) -> Result<(), String> {
    let target = generated_folder(root);
    fs::create_dir_all(&target).map_err(|error| format!("{}: {error}", target.display()))?;
    for (name, text) in generate(root)? {
        let path = target.join(name);
        fs::write(&path, text).map_err(|error| format!("{}: {error}", path.display()))?;
    }
    Ok(())
}

/// See `tests/testkit/src/reference.rs`.
fn write_reference(root: &Path) -> Result<(), String> {
    let tests = ["test", "--workspace", "--lib", "--quiet", "reference_page"];
    succeed(cargo(&tests).current_dir(root).env("KVORUM_WRITE_REFERENCE", "1"))
}

/// Fails when a committed file differs from what `write` would produce.
pub fn check(root: &Path) -> Result<(), String> {
    for (name, text) in generate(root)? {
        let path = generated_folder(root).join(name);
        let committed = fs::read_to_string(&path).map_err(|error| format!("{}: {error}", path.display()))?;
        if committed != text {
            return Err(format!("{} is stale: run `cargo xtask codegen`", path.display()));
        }
    }
    Ok(())
}

/// Messages that contain passwords, their hashes or tokens. `crates/api/src/secrets.rs` implements `Debug` for them
/// without these.
const SECRETS: [&str; 6] = [
    ".authpb.User",
    ".etcdserverpb.AuthUserAddRequest",
    ".etcdserverpb.AuthUserChangePasswordRequest",
    ".etcdserverpb.AuthenticateRequest",
    ".etcdserverpb.AuthenticateResponse",
    ".etcdserverpb.InternalAuthenticateRequest",
];

fn generate(root: &Path) -> Result<Files, String> {
    let source = root.join("crates/api/proto");
    let mut protos: Vec<PathBuf> = fs::read_dir(&source)
        .map_err(|error| format!("{}: {error}", source.display()))?
        .filter_map(|entry| entry.ok().map(|entry| entry.path()))
        .filter(|path| path.extension().is_some_and(|extension| extension == "proto"))
        .collect();
    protos.sort();
    let descriptors = protox::compile(&protos, [&source]).map_err(|error| format!("{error:?}"))?;
    let pool = DescriptorPool::from_file_descriptor_set(descriptors.clone()).map_err(|error| error.to_string())?;
    let scratch = root.join("target/codegen");
    fs::create_dir_all(&scratch).map_err(|error| format!("{}: {error}", scratch.display()))?;
    tonic_prost_build::configure()
        .out_dir(&scratch)
        .bytes(".")
        .skip_debug(SECRETS)
        .server_mod_attribute(".", "#[cfg(feature = \"grpc\")]")
        .client_mod_attribute(".", "#[cfg(feature = \"grpc\")]")
        .disable_comments(["."])
        .compile_fds(descriptors)
        .map_err(|error| error.to_string())?;
    let mut files = Files::new();
    for entry in fs::read_dir(&scratch).map_err(|error| error.to_string())? {
        let path = entry.map_err(|error| error.to_string())?.path();
        let name = path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
        let text = fs::read_to_string(&path).map_err(|error| error.to_string())?;
        files.insert(name, readable_names(&text));
    }
    let messages: String = files.values().map(String::as_str).collect();
    files.insert("descriptors.rs".to_owned(), descriptors::write(&pool, &messages));
    Ok(files)
}

/// The generator's snake case turns etcd's `peerURLs` into `peer_ur_ls`. Renaming it here does not affect the wire
/// format.
fn readable_names(text: &str) -> String {
    text.replace("peer_ur_ls", "peer_urls").replace("client_ur_ls", "client_urls")
}

fn generated_folder(root: &Path) -> PathBuf {
    root.join("crates/api/src/generated")
}
