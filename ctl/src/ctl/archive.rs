//! `archive diff` and `archive restore-keys`: look back in a continuous backup, and bring keys back from it.

mod diff;
mod keys;
mod plan;
mod restore_keys;
mod write;

use crate::archive::{ARCHIVE, IDENTITY, INSTANCE_CREDENTIALS, TIMELINE};
use crate::command::{Action, Command};

pub const COMMAND: Command = Command {
    name: "archive",
    operands: "<subcommand>",
    about: "Show what changed, or bring keys back, from a continuous backup",
    long: "Show what changed, or bring keys back, from the archive that members with --archive write. To restore a \
        whole\ncluster, use `kvorumutl snapshot restore --archive`; to list or verify the archive, `kvorumutl \
        archive`.",
    flags: &[ARCHIVE, TIMELINE, IDENTITY, INSTANCE_CREDENTIALS],
    action: Action::Group(&[diff::COMMAND, restore_keys::COMMAND]),
    ..Command::EMPTY
};
