//! The page of all flags.

use super::super::flags::{DATA_DIR, FLAGS, Group, Kind, Support};
use super::super::help::GROUPS;
use kvorum_testkit::reference::{compare, row};

const INTRODUCTION: &str = "\
# All flags of the server

Flags have etcd's names and, apart from [some differences](../differences.md), its defaults and effects. Each can \
also be set by an
environment variable, such as `ETCD_DATA_DIR` for `--data-dir`, or in a YAML file, under its name without the `--`:
`kvorum --config-file kvorum.yaml`. Beside a file, etcd's flags and their variables are ignored, as in etcd. The flags \
under
[Kvorum](#kvorum) and their variables apply, unless the file sets them.

A file is read as etcd reads it. Names may be in any letter case, durations are nanoseconds, and TLS settings are in \
the sections
`client-transport-security` and `peer-transport-security`. A warning names whatever does not count: an unknown name, \
the first of two equal
ones, a second YAML document. `kvorum --check` with the flags or the file [shows these \
warnings](../migration.md#check-first) without a start.

The variables of the flags under [Kvorum](#kvorum), which etcd lacks, begin with `KVORUM_`: `KVORUM_CERTS_DIR` for \
`--certs-dir`. The flag overrides them.
An unknown variable causes a warning with the nearest known name.

`docker run --env-file` keeps the quotes around a variable's value. Kvorum removes them for the flags that etcd lacks.
For etcd's flags they are part of the value, as they are for etcd, and cause a warning. If a flag is given twice, the
last value counts, but `--archive-recipient` and `--feature-gates` add to their lists.

`kvorum --help` prints this list, `kvorumctl --help` that of the command-line tool.

## Settings that are not in effect

**A member does not start without the authentication, TLS or encryption that a setting asks for**, whether that \
setting is misspelled, in the
wrong place, or overridden by the configuration file. A later flag may take a setting back. These settings stop a \
start too:

- Certificates for clients, if other machines can reach the port and none of its URLs has TLS.
- `--client-cert-auth`, `--trusted-ca-file` or `--peer-client-cert-auth`, if none of the port's URLs has TLS. A \
peer port on loopback is
  exempt while `--initial-cluster` names no other member.
- An empty value of `--require-auth`, `--certs-dir` or `--archive-recipient`, unless other \
settings decide that protection.
- `ETCD_` in place of `KVORUM_` in the variable of `--certs-dir`, `--require-auth`, or a flag of the archive or the \
audit log, unless that
  flag is set too. A script may still keep a release package in `ETCD_ARCHIVE`, and its own certificates in \
`ETCD_CERTS_DIR`.

An empty value of one of etcd's flags asks for nothing, as in etcd's sample file. A path or password in another \
variable that etcd lacks, such as
`ETCD_CA_FILE` or `ETCD_ROOT_PASSWORD`, may belong to a script, and stops no start.

If any other setting that guards access or data is not in effect, the member starts and says so. Its log and \
`kvorum --check` have a warning with
the right form, and `kvorumctl why` reports a [`misconfiguration`](causes.md) until you correct it and restart the \
member. These settings
are the flags under Security, Auth and Kvorum, except those for tuning; the data directories and the listen URLs for \
clients and peers; and
switches such as `--enable-pprof=false`.

| mistake | examples |
|---|---|
| a wrong name or place | `ETCD_REQUIRE_AUTH`; `require_auth`; `client-cert-auth` outside of its section |
| overridden | `--client-cert-auth` beside a file that lacks it; a flag or a name in the file twice, with different \
values |
| an empty value | `--certs-dir=$UNSET`; `KVORUM_ARCHIVE=`; `require-auth:` in a file; \
`--name $UNSET --require-auth`, where the second flag becomes the name |
| no effect | certificates although no port has TLS; `--client-cert-auth` with an `http://` URL that other machines \
can reach |
| a path that nobody meant | `host:/path`, `${NAME}`, `~/path`, `true`, `path # comment` or quotes in \
`--data-dir`, `--wal-dir`, `--audit-log` or `--archive` |

A member uses such a path as it is written, but **it runs without an archive** rather than create one with such a name \
in its working
directory. `kvorum --check` then fails. If you mean the name, begin the path with `./`, or an absolute path with `/./`.
";

#[test]
fn flags_reference_page() {
    let mut page = INTRODUCTION.to_owned();
    for (group, title) in GROUPS {
        page.push_str(&format!("\n## {title}\n\n| flag | default | meaning |\n|---|---|---|\n"));
        for flag in FLAGS.iter().filter(|flag| flag.group == *group) {
            let default = if flag.is(&DATA_DIR) { "${name}.etcd" } else { flag.default };
            let default = if default.is_empty() { String::new() } else { format!("`{default}`") };
            let note = match flag.support {
                Support::Meaningless(reason) => format!(" No effect: {reason}."),
                Support::Real | Support::NoEffect => String::new(),
            };
            page.push_str(&row(&[&format!("`--{}`", flag.name), &default, &format!("{}{note}", flag.help)]));
        }
    }
    let ignored = FLAGS.iter().filter(|flag| flag.group == Group::Hidden && flag.kind == Kind::Ignored);
    let ignored: Vec<String> = ignored.map(|flag| format!("`--{}`", flag.name)).collect();
    page.push_str(&format!("\nAccepted and ignored, as in etcd: {}.\n", ignored.join(", ")));
    compare("flags.md", &page);
}
