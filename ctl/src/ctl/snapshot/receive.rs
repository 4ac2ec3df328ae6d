//! `snapshot receive`: writes a snapshot from standard input to a file. It brings a snapshot into a container that has
//! neither a shell nor `tar`.

use std::io::IsTerminal as _;
use std::path::Path;

use kvorum_base::golang;
use kvorum_disk::RealFileSystem;
use kvorum_disk::bolt::BoltError;
use kvorum_disk::bolt::snapshot::verify_digest;

use super::{PartFile, failed};
use crate::command::{Action, Command, EXIT_INVALID_INPUT, Failure, Parsed};
use crate::ctl::output::{STANDARD_STREAM, print_bytes};

pub const COMMAND: Command = Command {
    name: "receive",
    operands: "<filename>",
    about: "Write a snapshot from standard input to a file",
    long: "Write a snapshot from standard input to a file, which gets its name only if the checksum is right. It \
        needs no\ncluster.",
    examples: &[("Bring a snapshot into a container", "kvorumctl snapshot receive /tmp/restore.db < backup.db")],
    action: Action::Perform(receive),
    ..Command::EMPTY
};

fn receive(parsed: &Parsed) -> Result<(), Failure> {
    let path = match &parsed.operands[..] {
        [path] if &**path != STANDARD_STREAM => path,
        _ => return Err(Failure::usage("snapshot receive expects the name of the file to write")),
    };
    let mut input = std::io::stdin().lock();
    if input.is_terminal() {
        let hint = "redirect a snapshot to it, and give `kubectl exec` or `docker exec` the flag -i without -t";
        return Err(Failure::usage("standard input is a terminal").with_detail(hint));
    }

    let target = Path::new(path.os_text());
    let mut part = PartFile::create(target).map_err(failed)?;
    let bytes = std::io::copy(&mut input, &mut part.file)
        .map_err(|error| failed(format!("could not receive snapshot: {}", golang::io_error_text(&error))))?;
    verify_digest(&RealFileSystem, &part.path).map_err(|error| match error {
        BoltError::Checksum { .. } => {
            Failure::new(EXIT_INVALID_INPUT, format!("the {bytes} bytes of standard input are no complete snapshot"))
                .with_detail("the file is damaged, cut off or compressed, or `kubectl exec` lacks the flag -i")
        }
        error => failed(error.to_string()),
    })?;
    part.finish(target).map_err(failed)?;
    print_bytes(format!("Snapshot saved at {path}\n").as_bytes())
}
