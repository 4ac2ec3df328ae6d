//! Lets pages about several machines run on this one. Each machine gets a loopback address, and `ssh.sh` imitates its
//! files and its service.

use kvorum_testkit::tools;

use super::page::{self, Part};

/// The page that sets the machines up.
const SETUP: &str = "docs/production.md";

/// Stands in for `ssh`.
pub const SSH: &str = "tests/interop/tests/suite/book/ssh.sh";

/// Reads a page. If it continues the setup, the setup's commands come first, with their own line numbers.
pub fn read(path: &str, text: &str) -> Result<Vec<Part>, String> {
    if path == SETUP {
        return page::read(&on_loopback(text));
    }
    if !text.contains(page::AFTER_SETUP) {
        return page::read(text);
    }

    let setup = std::fs::read_to_string(tools::workspace_root().join(SETUP)).map_err(|error| error.to_string())?;
    let mut parts = read(SETUP, &setup)?;
    parts.retain(|part| !matches!(part.action, page::Action::NotRun { .. }));
    parts.extend(page::read(&on_loopback(text))?);
    Ok(parts)
}

/// The machines share their ports, so each must listen only at its own address. The setup numbers them with `$n`.
fn on_loopback(text: &str) -> String {
    text.replace("10.0.0.", "127.0.0.").replace("//0.0.0.0:", "//127.0.0.$n:")
}
