//! `options`: lists the flags that every command accepts.

use super::global;
use crate::command::{Action, Command, Failure, Parsed, usage_of_flags};

pub const COMMAND: Command = Command {
    name: "options",
    about: "List the flags that every command accepts",
    action: Action::Run(options),
    ..Command::EMPTY
};

fn options(_: &Parsed) -> Result<String, Failure> {
    let flags = usage_of_flags(global::FLAGS);
    Ok(format!(
        "The following options can be passed to any command:\n\n{flags}\nEach can also be set by a variable, such as \
         KVORUMCTL_ENDPOINTS for --endpoints; a flag on the command line overrides it.\nThe variables of etcdctl, such \
         as ETCDCTL_ENDPOINTS, work too, but not together with the flag.\n"
    ))
}
