//! ARCHITECTURE.md must describe every crate of the workspace: an outdated map is worse than none.

use std::fs;
use std::path::Path;

/// Fails when a workspace member has no section in ARCHITECTURE.md, or a section has no member.
pub fn check(root: &Path) -> Result<(), String> {
    let metadata = crate::cargo::metadata(root)?;
    let packages = metadata["packages"].as_array().into_iter().flatten().filter(|package| package["source"].is_null());
    let folders =
        packages.filter_map(|package| Path::new(package["manifest_path"].as_str()?).parent()?.strip_prefix(root).ok());
    let members: Vec<String> = folders.map(|folder| folder.display().to_string()).collect();
    compare(&members, &fs::read_to_string(root.join("ARCHITECTURE.md")).map_err(|error| error.to_string())?)
}

fn compare(members: &[String], map: &str) -> Result<(), String> {
    let described: Vec<&str> =
        map.lines().filter_map(|line| line.strip_prefix("### `")?.split_once('`').map(|(name, _)| name)).collect();
    for member in members {
        if !described.contains(&member.as_str()) {
            return Err(format!("ARCHITECTURE.md has no section \"### `{member}`\""));
        }
    }
    match described.iter().find(|name| !members.iter().any(|member| member == *name)) {
        Some(name) => Err(format!("ARCHITECTURE.md describes `{name}`, which is no member of the workspace")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_and_extra_sections_are_reported() {
        let names = ["api", "store"].map(str::to_owned);
        assert!(compare(&names, "### `api`\n### `store`: more\n").is_ok());
        assert!(compare(&names, "### `api`\n").is_err());
        assert!(compare(&names, "### `api`\n### `store`\n### `gone`\n").is_err());
    }
}
