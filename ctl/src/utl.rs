//! The commands of `kvorumutl`.

mod archive;
mod certs;
mod directory;
mod discard;
mod hashkv;
mod new_member;
mod recover;
mod replay;
mod restore;
mod restore_archive;
pub(crate) mod snapshot;
mod unfinished;
mod verify;

use std::fmt::Display;
use std::fs::{File, FileType};
use std::os::unix::fs::FileTypeExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use kvorum_disk::file::open_for_exclusive_lock;
use rustix::fs::{FlockOperation, flock};

use crate::command::{Action, Command, EXIT_BAD_FEATURE, EXIT_ERROR, Failure, Flag, Parsed, Program, complete};
use crate::{API_VERSION, ETCD_VERSION};
use kvorum_base::golang;

const WRITE_OUT: Flag = Flag::text("write-out", "output format: simple, table, json or fields").short('w').or("simple");

const TIMEOUT: Flag =
    Flag::duration("timeout", "how long defrag, migrate, verify and hashkv wait for a member to stop; 0 means forever")
        .or("10s");

/// Time between two attempts to take a lock.
const LOCK_INTERVAL: Duration = Duration::from_millis(50);

pub static PROGRAM: Program = Program {
    root: Command {
        name: "kvorumutl",
        about: "Restore and check backups, make certificates, and work on the data directory of a member.",
        examples: &[
            ("Check a backup that `kvorumctl snapshot save` wrote", "kvorumutl snapshot status backup.db -w table"),
            ("Make a new data directory from it", "kvorumutl snapshot restore backup.db --data-dir new-data"),
            ("Start a member there", "kvorum --data-dir new-data"),
        ],
        flags: &[TIMEOUT, WRITE_OUT],
        action: Action::Group(&[
            Command {
                name: "snapshot",
                about: "Restore or check a backup",
                action: Action::Group(&[
                    Command {
                        name: "restore",
                        operands: "<filename> --data-dir {output dir} [options]",
                        about: "Make a new data directory from a backup",
                        long: "Make a new data directory from a backup of Kvorum or etcd. Its member belongs to a new \
                            cluster. For\na cluster of several members, run this once for each, with the same file and \
                            --initial-cluster\nand its own --name, --initial-advertise-peer-urls and --data-dir.\n\n\
                            The new cluster continues above all revisions that clients may have seen.\n\n\
                            With --archive and --at in place of the file, it restores any moment of a continuous \
                            backup, and\nprints the arguments that give the other members the same data.",
                        examples: &[
                            ("A single member", "kvorumutl snapshot restore backup.db --data-dir new-data"),
                            (
                                "From an archive, as it was ten minutes ago",
                                "kvorumutl snapshot restore --archive /mnt/archive --at -10m --data-dir new-data",
                            ),
                            (
                                "The first of two members, a",
                                "kvorumutl snapshot restore backup.db --data-dir a-data --name a \\\n  \
                                 --initial-cluster a=http://10.0.0.1:2380,b=http://10.0.0.2:2380 \\\n  \
                                 --initial-advertise-peer-urls http://10.0.0.1:2380",
                            ),
                            (
                                "Without a backup, from the database of a stopped member",
                                "kvorumutl snapshot restore old-data/member/snap/db --skip-hash-check --data-dir \
                                 new-data",
                            ),
                            (
                                "Beside members that etcdutl restores with the same flags",
                                "kvorumutl snapshot restore backup.db --data-dir new-data --bump-revision 1000000000 \
                                 \\\n  --mark-compacted",
                            ),
                        ],
                        flags: restore::FLAGS,
                        action: Action::Run(restore::restore),
                    },
                    Command {
                        name: "status",
                        operands: "<filename>",
                        about: "Check a backup, and show its revision, keys and size",
                        action: Action::Run(snapshot::status),
                        ..Command::EMPTY
                    },
                ]),
                ..Command::EMPTY
            },
            archive::COMMAND,
            certs::COMMAND,
            Command {
                name: "defrag",
                about: "Shrink the database file of a stopped member",
                examples: &[("Shrink it", "kvorumutl defrag --data-dir data")],
                flags: directory::DEFRAG_FLAGS,
                action: Action::Run(directory::defrag),
                ..Command::EMPTY
            },
            Command {
                name: "export",
                about: "Write the data of a stopped member as a data directory of etcd",
                examples: &[("Go back to etcd", "kvorumutl export --data-dir data --to etcd-data")],
                flags: directory::EXPORT_FLAGS,
                action: Action::Run(directory::export),
                ..Command::EMPTY
            },
            Command {
                name: "migrate",
                about: "Prepare the data of a stopped member for another version",
                examples: &[("Prepare it for 3.6", "kvorumutl migrate --data-dir data --target-version 3.6")],
                flags: directory::MIGRATE_FLAGS,
                action: Action::Run(directory::migrate),
                ..Command::EMPTY
            },
            discard::COMMAND,
            recover::COMMAND,
            verify::COMMAND,
            Command {
                name: "hashkv",
                operands: "<filename>",
                about: "Print the hash of a backup's keys, to compare it with `kvorumctl endpoint hashkv`",
                flags: hashkv::FLAGS,
                action: Action::Run(hashkv::hash_kv),
                ..Command::EMPTY
            },
            Command {
                name: "completion",
                operands: "[bash|zsh|fish|powershell]",
                about: "Print the script for Tab completion in your shell",
                examples: &[("bash", "source <(kvorumutl completion bash)")],
                action: Action::Run(completion),
                ..Command::EMPTY
            },
            Command {
                name: "version",
                about: "Print the version of kvorumutl, and of the etcdutl that it replaces",
                action: Action::Run(version),
                ..Command::EMPTY
            },
        ]),
        ..Command::EMPTY
    },
    groups: &[],
    common_flags: &[],
    footer: "",
    own_commands: &["archive", "certs", "discard", "recover"],
    later_commands: &["verify", "revoke", "export"],
    own_flags: &["archive", "at", "timeline", "to-snapshot"],
    explain: |_, failure| failure,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OutputFormat {
    Simple,
    Table,
    Json,
    Fields,
}

fn output_format(parsed: &Parsed) -> Result<OutputFormat, Failure> {
    match parsed.value(&WRITE_OUT) {
        "simple" => Ok(OutputFormat::Simple),
        "table" => Ok(OutputFormat::Table),
        "json" => Ok(OutputFormat::Json),
        "fields" => Ok(OutputFormat::Fields),
        "protobuf" => Err(Failure::new(EXIT_BAD_FEATURE, "protobuf not supported as output format")),
        _ => Err(Failure::new(EXIT_BAD_FEATURE, "unsupported output format")),
    }
}

/// For commands that have text for people and JSON for scripts.
fn is_json(parsed: &Parsed) -> Result<bool, Failure> {
    match output_format(parsed)? {
        OutputFormat::Fields => Err(Failure::new(EXIT_BAD_FEATURE, "fields not supported as output format")),
        format => Ok(format == OutputFormat::Json),
    }
}

fn to_failure(error: &(impl Display + ?Sized)) -> Failure {
    Failure::new(EXIT_ERROR, error.to_string())
}

/// Writes a message to standard error, in the format of etcdutl's log.
fn log_info<V: Clone + Into<serde_json::Value>>(message: &str, fields: &[(&str, V)]) {
    log("info", message, fields);
}

fn log_warning(message: &str, fields: &[(&str, String)]) {
    log("warn", message, fields);
}

fn log<V: Clone + Into<serde_json::Value>>(level: &str, message: &str, fields: &[(&str, V)]) {
    let field = |(name, value): &(&str, V)| format!("\"{name}\": {}", value.clone().into());
    let fields: Vec<String> = fields.iter().map(field).collect();
    eprintln!("{level}\t{message}\t{{{}}}", fields.join(", "));
}

/// Fails with Go's error text if a file does not exist.
fn check_exists(path: &Path) -> Result<(), Failure> {
    refuse_pipe(path)?;
    std::fs::metadata(path).map(drop).map_err(|error| {
        let text = golang::io_error_text(&error);
        Failure::new(EXIT_ERROR, format!("stat {}: {text}", path.display()))
    })
}

/// A database is not read from front to back. To open a named pipe would even wait for its writer.
fn refuse_pipe(path: &Path) -> Result<(), Failure> {
    let is_stream = |kind: FileType| kind.is_fifo() || kind.is_socket() || kind.is_char_device();
    let first_line = match std::fs::metadata(path) {
        Ok(file) if is_stream(file.file_type()) => format!("seek {}: illegal seek", path.display()),
        Err(error) if path == Path::new("-") => format!("open -: {}", golang::io_error_text(&error)),
        _ => return Ok(()),
    };
    let detail = "A database cannot be read from a pipe or device: write it to a file first, and name that file.";
    Err(Failure::new(EXIT_ERROR, first_line).with_detail(detail))
}

/// Opens a file with a shared lock. A running etcd member locks its database, so this waits until the member has
/// stopped.
fn open_locked(path: &Path) -> Result<File, Failure> {
    let file = File::open(path).map_err(|error| to_failure(&error))?;
    flock(&file, FlockOperation::LockShared).map_err(|error| to_failure(&error))?;
    Ok(file)
}

/// Opens a file or folder and takes its lock, which a running member holds. Gives up after `--timeout`.
fn wait_for_lock(path: &Path, attempt: FlockOperation, parsed: &Parsed) -> Result<File, Failure> {
    let failed =
        |error| Failure::new(EXIT_ERROR, format!("open {}: {}", path.display(), golang::io_error_text(&error)));
    let is_exclusive = attempt == FlockOperation::NonBlockingLockExclusive;
    let file = if is_exclusive { open_for_exclusive_lock(path) } else { File::open(path) }.map_err(failed)?;
    let began = Instant::now();
    let timeout = parsed.duration(&TIMEOUT);
    loop {
        match flock(&file, attempt) {
            Ok(()) => return Ok(file),
            Err(rustix::io::Errno::WOULDBLOCK) if timeout.is_zero() || began.elapsed() < timeout => {
                std::thread::sleep(LOCK_INTERVAL);
            }
            Err(rustix::io::Errno::WOULDBLOCK) => {
                let text = format!("{} is in use: stop the member that runs on it first", path.display());
                return Err(Failure::new(EXIT_ERROR, text));
            }
            Err(error) => return Err(failed(error.into())),
        }
    }
}

fn completion(parsed: &Parsed) -> Result<String, Failure> {
    let [shell] = &parsed.operands[..] else {
        let text = format!("accepts 1 arg(s), received {}", parsed.operands.len());
        return Err(Failure::new(EXIT_ERROR, text));
    };
    complete::script(shell, PROGRAM.root.name).ok_or_else(|| {
        let shell = golang::quote(shell.bytes());
        Failure::new(EXIT_ERROR, format!("invalid argument {shell} for \"kvorumutl completion\""))
    })
}

fn version(_: &Parsed) -> Result<String, Failure> {
    let own = env!("CARGO_PKG_VERSION");
    Ok(format!("etcdutl version: {ETCD_VERSION}\nAPI version: {API_VERSION}\nkvorumutl version: {own}\n"))
}
