//! The page of all flags.

use super::super::flags::{DATA_DIR, FLAGS, Group, Kind, Support};
use super::super::help::GROUPS;
use kvorum_testkit::reference::{compare, row};

const INTRODUCTION: &str = "\
# All flags of the server

Flags have etcd's names and, apart from [some differences](../differences.md), its defaults and effects. Each can \
also be set by an
environment variable, such as `ETCD_DATA_DIR` for `--data-dir`, or in a YAML file, under its name without the `--`:
`kvorum --config-file kvorum.yaml`. With a file, other flags and variables are ignored.

A file is read as etcd reads it. Names may be in any letter case, durations are nanoseconds, and TLS settings are in \
the sections
`client-transport-security` and `peer-transport-security`. A warning names whatever does not count: an unknown name, \
the first of two equal
ones, a second YAML document. `kvorum --check` with the flags or the file [shows these \
warnings](../migration.md#check-first) without a start.

The variables of the flags under [Kvorum](#kvorum), which etcd lacks, begin with `KVORUM_`: `KVORUM_CERTS_DIR` for \
`--certs-dir`. The flag overrides them.
Some of these flags [also have an `ETCD_` name](../differences.md#variables-of-flags-that-etcd-lacks).

`docker run --env-file` keeps the quotes around a variable's value. Kvorum removes them for the flags that etcd lacks.
For etcd's flags they are part of the value, as they are for etcd, and cause a warning. If a flag is given twice, the
last value counts, but `--archive-recipient` and `--feature-gates` add to their lists.

`kvorum --help` prints this list, `kvorumctl --help` that of the command-line tool.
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
