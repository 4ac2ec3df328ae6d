//! The commands of `kvorumctl`. Each command or group of commands has one file with its flags, requests and output
//! formats.
//!
//! A command checks its arguments, then calls [`session::run`], which gives it a client and a printer. Commands read
//! global flags and their environment variables only through [`global::Settings`].

mod advertised;
mod alarm;
mod archive;
mod auth;
mod authority;
mod certs_dir;
mod check;
mod child;
mod compaction;
mod completion;
mod console;
mod credentials;
mod defrag;
mod del;
mod descendants;
mod discovery;
mod downgrade;
mod elect;
mod endpoint;
mod get;
mod global;
mod hints;
mod history;
mod lease;
mod line;
mod listing;
mod lock;
mod long_call;
mod ls;
mod make_mirror;
mod member;
mod messages;
mod move_leader;
mod options;
mod output;
mod page;
mod password_file;
mod probe;
mod put;
mod records;
mod role;
mod session;
mod snapshot;
mod support_bundle;
mod terminal;
mod token;
mod top;
mod txn;
mod user;
mod version;
mod watch;
mod why;

use crate::command::{Action, Command, Program};

pub static PROGRAM: Program = Program {
    root: Command {
        name: "kvorumctl",
        about: "Read, write and watch keys in a Kvorum or etcd cluster, and manage its members, users and backups.",
        examples: &[
            ("Write a key", "kvorumctl put /app/color blue"),
            ("Read all keys that begin with /app/", "kvorumctl get /app/ --prefix"),
            ("Print changes until Ctrl-C", "kvorumctl watch /app/ --prefix"),
            ("Show the members", "kvorumctl member list -w table"),
            ("Show leader, size and errors", "kvorumctl endpoint status -w table"),
            ("Find out why the cluster is slow", "kvorumctl why"),
            ("Save a backup", "kvorumctl snapshot save backup.db"),
        ],
        flags: global::FLAGS,
        // Same order as in etcdctl, because suggestions for a mistyped command are listed in this order.
        action: Action::Group(&[
            get::COMMAND,
            put::COMMAND,
            del::COMMAND,
            txn::COMMAND,
            compaction::COMMAND,
            alarm::COMMAND,
            defrag::COMMAND,
            endpoint::COMMAND,
            move_leader::COMMAND,
            watch::COMMAND,
            version::COMMAND,
            lease::COMMAND,
            member::COMMAND,
            snapshot::COMMAND,
            make_mirror::COMMAND,
            lock::COMMAND,
            elect::COMMAND,
            auth::COMMAND,
            user::COMMAND,
            role::COMMAND,
            check::COMMAND,
            completion::COMMAND,
            downgrade::COMMAND,
            options::COMMAND,
            why::COMMAND,
            top::COMMAND,
            console::COMMAND,
            archive::COMMAND,
            support_bundle::COMMAND,
            ls::COMMAND,
            history::COMMAND,
            token::COMMAND,
            credentials::COMMAND,
            authority::COMMAND,
        ]),
        ..Command::EMPTY
    },
    // Sorted by how soon a new user needs them.
    groups: &[
        ("When something is slow or wrong:", &["why", "top", "console", "support-bundle"]),
        ("Keys:", &["put", "get", "ls", "watch", "history", "del", "txn", "lease"]),
        ("Cluster:", &["member", "endpoint", "move-leader", "alarm", "compaction", "defrag", "downgrade"]),
        ("Clusters of `kvorum init`:", &["token", "credentials", "authority"]),
        ("Backups and copies:", &["snapshot", "archive", "make-mirror"]),
        ("Users and permissions:", &["auth", "user", "role"]),
        ("Locks and elections:", &["lock", "elect"]),
        ("Other:", &["check", "completion", "options", "version"]),
    ],
    common_flags: global::COMMON_FLAGS,
    footer: "Use \"kvorumctl options\" for the flags that every command accepts, such as --endpoints and --user.",
    own_commands: &[
        "why",
        "top",
        "console",
        "archive",
        "support-bundle",
        "ls",
        "history",
        "token",
        "credentials",
        "authority",
        "replace",
        "retire",
        "start",
        "wait-safe-to-stop",
        "wait-ready",
    ],
    later_commands: &["status"],
    own_flags: &[],
    explain: session::explain_login,
};
