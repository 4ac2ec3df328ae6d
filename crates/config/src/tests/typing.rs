//! Repeated flags, letter case, and quotes that an env file has kept.

use super::*;

fn with_warnings(line: &str, environment: &[(&str, &str)]) -> (Config, String) {
    let Ok(Command::Serve { config, notices }) = parse(&words(line), &pairs(environment)) else { panic!("{line}") };
    let warnings: Vec<_> = notices.into_iter().filter(|notice| notice.level == Level::Warn).collect();
    (*config, format!("{warnings:?}"))
}

#[test]
fn own_flags_mean_what_was_plainly_meant() {
    let environment = [("KVORUM_ARCHIVE", "\"s3://bucket\""), ("KVORUM_ARCHIVE_RETENTION", "'1h'")];
    let (config, _) = with_warnings("--archive-recipient a --archive-recipient c,b,", &environment);
    let archive = config.archive.expect("an archive");
    assert_eq!((&*archive.location, archive.retention), ("s3://bucket", Some(Duration::from_secs(3600))));
    assert_eq!(archive.recipients, ["a", "b", "c"]);

    let audit = |word: &str| super::config(&format!("--audit-log a --audit-log-failure {word}")).audit;
    assert_eq!(audit("Refuse-Writes"), audit("refuse-writes"));
    assert!(failure_of(&words("--audit-log-failure stop"), &[]).ends_with("use continue or refuse-writes"));
}

#[test]
fn variables_of_etcd_keep_their_quotes_which_are_named() {
    let (config, warnings) = with_warnings("", &[("ETCD_DATA_DIR", "\"data\"")]);
    assert_eq!(config.files.data_dir, Path::new("\"data\""));
    assert!(warnings.contains("the quotes are part of the value"), "{warnings}");
    let refusal = failure_of(&[], &[("ETCD_INITIAL_CLUSTER_STATE", "\"existing\"")]);
    assert!(refusal.contains("invalid value; the quotes are part of the value"), "{refusal}");
}

#[test]
fn a_value_that_misleads_causes_a_warning() {
    for (line, text, is_expected) in [
        ("--archive a --archive b", "--archive is given twice", true),
        ("--archive a --archive a", "is given twice", false),
        ("--archive /a,/b", "takes no list", true),
        ("--archive=~/archive", "no shell has expanded it", true),
        ("--audit-log stdout", "not a stream", true),
        ("--archive /a --audit-log ./stdout", "the value of", false),
        ("--metrics Extensive", "counts as basic", true),
        ("--metrics extensive", "counts as basic", false),
    ] {
        assert_eq!(with_warnings(line, &[]).1.contains(text), is_expected, "{line}");
    }
}
