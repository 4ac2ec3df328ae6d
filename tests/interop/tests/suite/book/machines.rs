//! Lets pages about several machines run on this one. Each machine gets a loopback address, and `ssh.sh` imitates its
//! files and its service.

use kvorum_testkit::tools;

use super::page::{self, Part};

/// The page that sets the machines up.
const SETUP: &str = "docs/production.md";

/// Stands in for `ssh`.
pub const SSH: &str = "tests/interop/tests/suite/book/ssh.sh";

/// Other pages continue with what the setup has done before this line.
const SETUP_END: &str = "<!-- test: the setup ends here -->";

/// Reads a page. If it continues the setup, the setup's commands come first, with their own line numbers.
pub fn read(path: &str, text: &str) -> Result<Vec<Part>, String> {
    if path == SETUP {
        return read_on_machines(&text.replace(SETUP_END, ""));
    }
    if !text.contains(page::AFTER_SETUP) {
        return page::read(text);
    }

    let setup = std::fs::read_to_string(tools::workspace_root().join(SETUP)).map_err(|error| error.to_string())?;
    let mut parts = read_on_machines(setup.split_once(SETUP_END).ok_or("the setup has no end")?.0)?;
    parts.extend(read_on_machines(text)?);
    Ok(parts)
}

/// Reads a page whose commands may begin with a machine's prompt, as in `m1# kvorum init`. The page need not show the
/// output of such a command, and `TOKEN` in it stands for a token of `m1`.
fn read_on_machines(text: &str) -> Result<Vec<Part>, String> {
    let text = text.replace("10.0.0.", "127.0.0.").replace("/mnt/archive", "$HOME/archive");
    let through_ssh = |line: &str| match line.split_once("# ") {
        Some((machine, command)) if machine.strip_prefix('m').is_some_and(|number| number.parse::<u8>().is_ok()) => {
            format!("$ ssh {machine} {}\n", command.replace("TOKEN", "$(ssh m1 kvorumctl token create)"))
        }
        _ => format!("{line}\n"),
    };

    let mut parts = page::read(&text.lines().map(through_ssh).collect::<String>())?;
    for part in &mut parts {
        if let page::Action::Run { command, output, .. } = &mut part.action
            && command.starts_with("ssh ")
            && output.is_empty()
            && !command.contains('>')
        {
            *command = format!("{{ {command}; }} >.unshown 2>&1 || {{ cat .unshown; false; }}");
        }
    }
    Ok(parts)
}
