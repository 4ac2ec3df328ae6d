//! The output of `--help`, `--version` and usage errors, and the manual page, generated from the table of flags.

use super::flags::{DATA_DIR, FLAGS, Flag, Group, Kind, Support};
use kvorum_api::ETCD_VERSION;
use kvorum_base::KVORUM_VERSION;
use kvorum_base::manual::Page;

/// The first part of the help, also printed after a usage error.
pub const USAGE: &str = "\
Usage:

  kvorum [flags]
    Start a server: a member of a new cluster, or of the one that its data directory belongs to.

  kvorum init
    Make a secure cluster on this machine, and print the command for further machines. With --help it explains its own \
flags.

  kvorum join TOKEN
    Make this machine a member of that cluster. With --help it explains its own flags.

  kvorum --check [flags]
    Report what a start with these flags would refuse, or do differently from etcd. Changes nothing; etcd may be \
running.

  kvorum grpc-proxy start
    Start a gRPC proxy in front of a cluster. With --help it explains its own flags.

  kvorum gateway start
    Start a TCP proxy in front of a cluster. With --help it explains its own flags.

  kvorum demo-cluster
    Start a cluster of three members on this machine, to try it out.

  kvorum --version
    Show the version of Kvorum, and the version of etcd that it is compatible with.

  kvorum -h | --help
    Show all flags with their defaults.

Each flag can also be set by an environment variable (ETCD_DATA_DIR for --data-dir), or all of them in a file \
(--config-file).
The variables of the flags that etcd lacks begin with KVORUM_ (KVORUM_CERTS_DIR for --certs-dir).
Only those flags and variables also apply beside a file.
";

/// The sections of the help, in order.
pub(super) const GROUPS: &[(Group, &str)] = &[
    (Group::Member, "Member"),
    (Group::Clustering, "Clustering"),
    (Group::Security, "Security"),
    (Group::Auth, "Auth"),
    (Group::Monitoring, "Profiling and Monitoring"),
    (Group::Logging, "Logging"),
    (Group::Tracing, "Distributed tracing"),
    (Group::Features, "Features"),
    (Group::Unsafe, "Unsafe feature"),
    (Group::Own, "Kvorum"),
];

/// All flags with their defaults.
pub fn flags_text() -> String {
    let mut text = String::new();
    for (group, title) in GROUPS {
        text.push_str(&format!("\n{title}:\n"));
        for flag in flags_of(*group) {
            text.push_str(&format!("  {}\n    {}\n", name_and_default(flag), description(flag)));
        }
    }
    text
}

/// The beginning of the manual page, with all flags of a member.
pub fn manual_page() -> Page {
    let mut page = Page::new("kvorum", KVORUM_VERSION, "server of a distributed key-value store, compatible with etcd");
    let (synopsis, variables) =
        USAGE.trim_start_matches("Usage:\n").trim_matches('\n').rsplit_once("\n\n").unwrap_or((USAGE, ""));
    page.section("SYNOPSIS");
    page.verbatim(synopsis);
    page.text(variables);
    for (group, title) in GROUPS {
        page.section(&format!("FLAGS: {}", title.to_uppercase()));
        for flag in flags_of(*group) {
            page.entry(&name_and_default(flag), &description(flag));
        }
    }
    page
}

fn flags_of(group: Group) -> impl Iterator<Item = &'static Flag> {
    FLAGS.iter().filter(move |flag| flag.group == group)
}

fn name_and_default(flag: &Flag) -> String {
    let default = if flag.is(&DATA_DIR) { "${name}.etcd" } else { flag.default };
    let is_number = matches!(flag.kind, Kind::Unsigned | Kind::Signed | Kind::Unsigned32);
    if is_number { format!("--{} {default}", flag.name) } else { format!("--{} '{default}'", flag.name) }
}

fn description(flag: &Flag) -> String {
    let note = match flag.support {
        Support::Meaningless(reason) => format!(" (no effect: {reason})"),
        Support::Real | Support::NoEffect => String::new(),
    };
    format!("{}{note}", flag.help)
}

/// The output of `--version`. Tools parse the first line; the other lines have etcd's format.
pub fn version_text() -> String {
    let system = std::env::consts::OS;
    let machine = go_architecture(std::env::consts::ARCH);
    let revision = git_revision();
    let rust = env!("KVORUM_RUSTC_VERSION");
    format!(
        "etcd Version: {ETCD_VERSION}\nKvorum Version: {KVORUM_VERSION}\nGit SHA: {revision}\nRust Version: {rust}\n\
         Rust OS/Arch: {system}/{machine}\n"
    )
}

pub(super) fn git_revision() -> &'static str {
    option_env!("KVORUM_GIT_SHA").unwrap_or("unknown")
}

pub(super) fn go_architecture(rust_name: &str) -> &str {
    match rust_name {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "powerpc64" => "ppc64le",
        other => other,
    }
}
