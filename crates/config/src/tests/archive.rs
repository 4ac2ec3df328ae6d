//! Tests of the flags of the archive.

use super::*;

#[test]
fn flags_variables_and_files_give_the_same_archive() {
    let expected = Some(ArchiveConfig {
        abandoned_timeline: 0,
        location: "s3://backups/a".to_owned(),
        retention: Some(Duration::from_secs(7200)),
        recipients: vec!["age1a".to_owned(), "age1b".to_owned()],
        instance_credentials: true,
    });
    let line = "--archive s3://backups/a --archive-retention 2h --archive-recipient age1a,age1b \
        --archive-instance-credentials";
    assert_eq!(config(line).archive, expected);
    let variables = pairs(&[
        ("KVORUM_ARCHIVE", "s3://backups/a"),
        ("KVORUM_ARCHIVE_RETENTION", "2h"),
        ("KVORUM_ARCHIVE_RECIPIENT", "age1a,age1b"),
        ("KVORUM_ARCHIVE_INSTANCE_CREDENTIALS", "true"),
    ]);
    assert!(matches!(parse(&[], &variables), Ok(Command::Serve { config, .. }) if config.archive == expected));
    let file = "archive: s3://backups/a\narchive-retention: 7200000000000\narchive-recipient: [age1a, age1b]\n\
                archive-instance-credentials: true";
    assert_eq!(from_file(file).expect("a valid file").0.archive, expected);

    let retention = |line| config(line).archive.map(|archive| archive.retention);
    assert_eq!(retention(""), None);
    assert_eq!(retention("--archive a"), Some(Some(Duration::from_secs(7 * 24 * 3600))));
    assert_eq!(retention("--archive a --archive-retention 1w"), retention("--archive a"));
    assert_eq!(retention("--archive a --archive-retention 1d12h"), Some(Some(Duration::from_secs(36 * 3600))));
    let days = from_file("archive: a\narchive-retention: 7d").expect("a valid file").0;
    assert_eq!(days.archive, config("--archive a").archive);
    assert_eq!(retention("--archive a --archive-retention 0"), Some(None));
}

#[test]
fn settings_that_would_lose_or_expose_the_archive_are_refused() {
    let refusal = |line| failure_of(&words(line), &[]);
    assert!(refusal("--archive a --archive-retention -1h").starts_with("1: --archive-retention must be at least 1s"));
    assert!(refusal("--archive a --archive-recipient=").starts_with("1: --archive-recipient is empty"));
    let days = from_file("archive: a\narchive-retention: 7").expect_err("nanoseconds are refused");
    assert!(days.contains("such as 12h or 7d"), "{days}");
    for (file, message) in [
        ("archive-retention: 0", "--archive-retention has no effect without --archive"),
        ("archive: ''", "--archive is empty, so it protects nothing"),
    ] {
        let (_, notices) = from_file(file).expect("a valid file");
        assert!(notices.iter().any(|notice| notice.is_misconfiguration() && notice.message == message), "{notices:?}");
    }
    let logged = without_secrets(&words("--archive s3://id:secret@a --archive-recipient=AGE-SECRET-KEY-1"));
    assert_eq!(logged, ["--archive", "***", "--archive-recipient=***"]);
}

#[test]
fn the_name_of_a_download_in_the_variable_is_no_archive() {
    let location = |line, value: &str| match parse(&words(line), &pairs(&[("KVORUM_ARCHIVE", value)])) {
        Ok(Command::Serve { config, .. }) => config.archive.map(|archive| archive.location),
        _ => panic!("no start with {value}"),
    };
    for package in [
        "etcd-v3.7.1-linux-amd64.tar.gz",
        "/tmp/etcd.TGZ",
        "etcd-v3.7.1-darwin-arm64.zip",
        "etcd-v3.7.1-linux-amd64",
        "https://example.com/v3.7.1/etcd-v3.7.1-linux-amd64.tar.gz",
    ] {
        assert_eq!(location("", package), None, "{package}");
        assert_eq!(location("--archive backups", package).as_deref(), Some("backups"), "{package}");
        assert!(parse(&[], &pairs(&[("ETCD_ARCHIVE", package)])).is_ok(), "{package}");
    }
    let folder = tempfile::Builder::new().suffix(".tar").tempdir().expect("a folder");
    for place in ["backups", "/mnt/etcd-archive", "s3://backups/a.zip", &folder.path().to_string_lossy()] {
        assert_eq!(location("", place).as_deref(), Some(place));
    }
}

#[test]
fn an_unknown_variable_is_named_without_its_value() {
    let environment = pairs(&[("ETCD_BACKUP_PASSWORD", "secret")]);
    let Ok(Command::Serve { notices, .. }) = parse(&[], &environment) else { panic!("no start") };
    assert_eq!(notices[0].fields, [("environment-variable", LogValue::text("ETCD_BACKUP_PASSWORD"))]);
}

#[test]
fn a_command_to_repeat_shows_only_the_values_that_were_accepted() {
    let archive = ArchiveConfig {
        location: "s3://a".to_owned(),
        retention: None,
        recipients: words("age1a age1b"),
        instance_credentials: false,
        abandoned_timeline: 0,
    };
    let accepted = "--archive s3://a --archive-recipient=age1b,age1a";
    let given = words(&format!("--archive=s3://id:secret@a --discovery-password secret {accepted}"));
    let shown = command_to_repeat(&given, Some(&archive)).join(" ");
    assert_eq!(shown, format!("--archive=*** --discovery-password *** {accepted}"));
}
