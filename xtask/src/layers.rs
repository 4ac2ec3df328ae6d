//! The layers of the program: which workspace crates each shipped crate may depend on, checked against the Cargo.toml
//! files.
//!
//! Crates for tests and development (`sim`, `interop`, `bench` and others) are not listed: they may depend on
//! everything, and no shipped crate may depend on them. Dev-dependencies are not restricted.

use std::fs;

use crate::codegen::workspace_root;

const PREFIX: &str = "kvorum-";

/// Each crate with its dependencies. Every name on the right has its own row further up, so there are no circles.
const LAYERS: &[(&str, &[&str])] = &[
    ("api", &[]),
    ("base", &[]),
    ("store", &["api", "base"]),
    ("node", &["api", "base", "store"]),
    ("disk", &["api", "base", "store"]),
    ("replica", &["api", "disk", "node", "store"]),
    ("gateway", &["api", "base"]),
    ("profiles", &[]),
    ("watch", &["api", "base", "store"]),
    ("cluster", &["api", "base", "node", "store"]),
    ("net", &["api", "base"]),
    ("peer", &["api", "base", "cluster", "disk", "net", "node", "store"]),
    ("client", &["api", "net"]),
    ("proxy", &["api", "base", "client", "net", "profiles"]),
    ("console", &["net"]),
    ("auth", &["api", "base", "net", "store"]),
    ("telemetry", &["api", "base", "client", "disk", "net", "node", "peer", "replica", "store"]),
    ("config", &["api", "base", "cluster", "disk", "gateway", "net", "node", "peer", "replica", "store", "telemetry"]),
    // Of `proxy`, only the binary starts a subcommand.
    (
        "server",
        &[
            "api",
            "auth",
            "base",
            "client",
            "cluster",
            "config",
            "console",
            "disk",
            "gateway",
            "net",
            "node",
            "peer",
            "profiles",
            "proxy",
            "replica",
            "store",
            "telemetry",
            "watch",
        ],
    ),
    // The tools link no server.
    ("ctl", &["api", "base", "client", "cluster", "disk", "gateway", "net", "node", "store"]),
];

/// Fails when a shipped crate depends on a workspace crate that its row does not name, or no longer on one that it
/// names.
pub fn check() -> Result<(), String> {
    LAYERS.iter().try_for_each(|(name, allowed)| {
        let folder = if ["client", "server", "ctl"].contains(name) { "." } else { "crates" };
        let path = workspace_root().join(folder).join(name).join("Cargo.toml");
        let manifest = fs::read_to_string(&path).map_err(|error| format!("{}: {error}", path.display()))?;
        compare(name, allowed, &manifest)
    })
}

fn compare(name: &str, allowed: &[&str], manifest: &str) -> Result<(), String> {
    let found = dependencies(manifest);
    if let Some(new) = found.iter().find(|dependency| !allowed.contains(dependency)) {
        return Err(format!(
            "`{name}` must not depend on `{new}`. Move the shared code to a lower layer. If the new dependency is right, add it \
             to LAYERS in xtask/src/layers.rs and give the reason in ARCHITECTURE.md"
        ));
    }
    match allowed.iter().find(|dependency| !found.contains(dependency)) {
        Some(gone) => {
            Err(format!("`{name}` no longer depends on `{gone}`: remove that from LAYERS in xtask/src/layers.rs"))
        }
        None => Ok(()),
    }
}

/// The workspace crates in a manifest's dependencies, without their prefix and without dev-dependencies.
fn dependencies(manifest: &str) -> Vec<&str> {
    let is_name = |character: char| character.is_ascii_alphanumeric() || character == '-';
    let name = |text: &str| text.find(|character| !is_name(character)).unwrap_or(text.len());
    let mut names = Vec::new();
    let mut is_counted = false;
    for line in manifest.lines().map(str::trim) {
        let entry = match line.strip_prefix('[') {
            // `[dependencies]`, `[target.'cfg(unix)'.dependencies]`, `[dependencies.kvorum-api]`.
            Some(section) => {
                is_counted = section.contains("dependencies") && !section.contains("dev-dependencies");
                section.rsplit('.').next().unwrap_or_default()
            }
            None => line,
        };
        if let Some(own) = entry.strip_prefix(PREFIX).filter(|_| is_counted) {
            names.push(&own[..name(own)]);
        }
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    const MANIFEST: &str = "[package]\nname = \"kvorum-x\"\n\n[dependencies]\nbytes.workspace = true\nkvorum-api.workspace = true\n\
                            kvorum-client = { workspace = true }\n\n[dependencies.kvorum-net]\nworkspace = true\n\n\
                            [target.'cfg(unix)'.dependencies]\nkvorum-disk.workspace = true\n\n\
                            [dev-dependencies]\nkvorum-server.workspace = true\n";

    #[test]
    fn dependencies_are_read_from_all_sections_except_dev_dependencies() {
        assert_eq!(dependencies(MANIFEST), ["api", "client", "net", "disk"]);
    }

    #[test]
    fn new_and_missing_dependencies_are_reported() {
        assert_eq!(compare("x", &["api", "client", "disk", "net"], MANIFEST), Ok(()));
        let new = compare("x", &["api", "disk", "net"], MANIFEST).expect_err("client is new");
        assert!(new.starts_with("`x` must not depend on `client`. "), "{new}");
        let gone = compare("x", &["api", "base", "client", "disk", "net"], MANIFEST).expect_err("base is gone");
        assert!(gone.starts_with("`x` no longer depends on `base`"), "{gone}");
    }

    #[test]
    fn each_crate_depends_only_on_rows_above_its_own() {
        for (row, (name, allowed)) in LAYERS.iter().enumerate() {
            for dependency in *allowed {
                assert!(LAYERS[..row].iter().any(|(above, _)| above == dependency), "{name} -> {dependency}");
            }
        }
    }
}
