//! `completion`: prints the shell script for Tab completion.

use crate::command::{Action, Command, EXIT_ERROR, Failure, Parsed, complete};
use kvorum_base::golang;

const TOOL: &str = "kvorumctl";

pub const COMMAND: Command = Command {
    name: "completion",
    operands: "[bash|zsh|fish|powershell]",
    about: "Print the script for Tab completion in your shell",
    long: "Print the script for Tab completion in a shell. To have it in every new shell, put the line for yours into \
        the file\nthat the shell reads when it starts, such as ~/.bashrc.",
    examples: &[
        ("bash", "source <(kvorumctl completion bash)"),
        ("zsh", "source <(kvorumctl completion zsh)"),
        ("fish", "kvorumctl completion fish | source"),
        ("PowerShell", "kvorumctl completion powershell | Out-String | Invoke-Expression"),
    ],
    flags: &[],
    action: Action::Run(completion),
};

fn completion(parsed: &Parsed) -> Result<String, Failure> {
    let [shell] = &parsed.operands[..] else {
        let text = format!("accepts 1 arg(s), received {}", parsed.operands.len());
        return Err(Failure::new(EXIT_ERROR, text));
    };
    complete::script(shell, TOOL).ok_or_else(|| {
        let shell = golang::quote(shell.bytes());
        Failure::new(EXIT_ERROR, format!("invalid argument {shell} for \"{TOOL} completion\""))
    })
}
