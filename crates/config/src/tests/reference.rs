//! The page of all flags.

use super::super::flags::{DATA_DIR, FLAGS, Group, Kind, Support};
use super::super::help::GROUPS;
use kvorum_testkit::reference::{compare, row};

const INTRODUCTION: &str = "\
# All flags of the server

Flags have etcd's names and, apart from [some differences](../differences.md), its defaults and effects. If a flag is
given twice, the last value counts, but `--archive-recipient` and `--feature-gates` add to their lists.

Each flag can also be set by an environment variable, such as `ETCD_DATA_DIR` for `--data-dir`. The variables of the
flags under [Kvorum](#kvorum), which etcd lacks, begin with `KVORUM_` instead, and the flag overrides them.

`kvorum --config-file kvorum.yaml` reads a YAML file as etcd does. The file has the names of the flags without the `--`,
durations are nanoseconds, and TLS settings are in the sections `client-transport-security` and
`peer-transport-security`. Beside a file, etcd's flags and their variables are ignored, as in etcd. The flags under
[Kvorum](#kvorum) and their variables apply, unless the file sets them.

## Settings that are not in effect

**A member does not start without the authentication, TLS or encryption that a setting asks for.** The error names the
setting, and [`kvorum --check`](../migration.md#check-first) finds it without a start. These are the usual mistakes:

- The setting is misspelled, is in the wrong section of the configuration file, or is overridden by that file.
- A port has `--client-cert-auth`, `--trusted-ca-file` or `--peer-client-cert-auth`, but none of its URLs has TLS.
- There are certificates for clients, and other machines can reach the port, but none of its URLs has TLS.
- `--require-auth`, `--certs-dir` or `--archive-recipient` has an empty value.
- The variable of `--certs-dir`, `--require-auth`, or a flag of the archive or the audit log begins with `ETCD_`.

If any other setting that guards access or data is not in effect, the member starts with a warning, and `kvorumctl why`
reports a `misconfiguration` until you correct the setting and restart the member. An empty value of one of etcd's
flags asks for nothing, as in etcd.

A member also warns about a path that was probably not meant, such as `~/path`, `${NAME}` or `host:/path`. It uses
such a path as it is written, but **it runs without an archive** rather than create one with such a name. If you mean
the name, begin the path with `./`, or an absolute path with `/./`.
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
