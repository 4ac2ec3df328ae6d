//! The variables of the flags that etcd lacks.

use kvorum_testkit::Folder;
use kvorum_testkit::certificates::{Authority, write};

use super::*;
use crate::flags;
use crate::variable_names::{BORROWING_FLAGS, etcd_name};

/// Stands for the server's check: it refuses the archive and the recipient `unusable`.
fn start_check(config: &Config) -> Result<(), String> {
    let is_unusable = |archive: &ArchiveConfig| archive.location == "unusable" || archive.recipients == ["unusable"];
    if config.archive.as_ref().is_some_and(is_unusable) { Err("unusable".to_owned()) } else { Ok(()) }
}

/// The settings, and the variables about which the member warns.
fn started(line: &str, environment: &[(&str, &str)]) -> (Config, Vec<LogValue>) {
    match parse_with_mistake(&words(line), &pairs(environment), start_check) {
        Ok(Command::Serve { config, notices }) => {
            let fields =
                notices.into_iter().filter(|notice| notice.level == Level::Warn).flat_map(|notice| notice.fields);
            (*config, fields.filter(|(name, _)| *name == "environment-variable").map(|(_, value)| value).collect())
        }
        other => panic!("{line}, {environment:?}: {other:?}"),
    }
}

fn certificates(authority: &str, files: &[&str]) -> (Folder, String) {
    let folder = Folder::new();
    let authority = Authority::new(authority);
    for name in files {
        write(folder.path(), name, authority.pem());
    }
    let path = folder.path().display().to_string();
    (folder, path)
}

const COMPLETE: [&str; 3] = ["ca.crt", "member-default.crt", "member-default.key"];

#[test]
fn no_value_of_a_script_stops_a_start() {
    for variable in BORROWING_FLAGS.iter().filter(|flag| !flag.is(&flags::CERTS_DIR)).map(|flag| etcd_name(flag.name)) {
        for value in ["/dev/ttyS0", "30", "64MB", "yes", "unusable", "\u{fffd}"] {
            let (config, _) = started("", &[(&variable, value)]);
            assert_eq!(start_check(&config), Ok(()), "{variable}={value}");
        }
    }
    let (config, ignored) = started("", &[("ETCD_CONSOLE", "/dev/ttyS0"), ("ETCD_CONNECTION_THREADS", "3")]);
    assert_eq!((config.requests.connection_threads, ignored), (3, vec![LogValue::text("ETCD_CONSOLE")]));
}

#[test]
fn an_unusable_retention_removes_nothing_from_the_archive() {
    for value in ["365 days", "1y", "1ms"] {
        let (config, _) = started("", &[("ETCD_ARCHIVE", "folder"), ("ETCD_ARCHIVE_RETENTION", value)]);
        assert!(config.archive.is_none_or(|archive| archive.retention.is_none()), "{value}");
        let (config, ignored) = started("--archive folder", &[("ETCD_ARCHIVE_RETENTION", value)]);
        assert_eq!(config.archive.map(|archive| archive.retention), Some(None), "{value}");
        assert_eq!(ignored, [LogValue::text("ETCD_ARCHIVE_RETENTION")]);
    }
}

#[test]
fn a_folder_of_certificates_counts_if_the_member_can_start_with_it() {
    let (_folder, path) = certificates("a script", &COMPLETE);
    let (config, ignored) = started("", &[("ETCD_CERTS_DIR", &path)]);
    assert!(config.listen.peer_tls.client_cert_auth && ignored.is_empty());

    let (_folder, without_key) = certificates("a script", &COMPLETE[..2]);
    for (line, path) in [
        ("", &without_key),
        ("--name other", &path),
        ("--cert-file c --key-file k", &path),
        ("--listen-peer-urls http://localhost:1", &path),
    ] {
        let (config, ignored) = started(line, &[("ETCD_CERTS_DIR", path)]);
        assert!(!config.listen.peer_tls.client_cert_auth, "{line}");
        assert_eq!(ignored, [LogValue::text("ETCD_CERTS_DIR")], "{line}");
    }
}

#[test]
fn a_folder_from_kvorumutl_never_leads_to_a_start_without_tls() {
    let (_folder, path) = certificates("kvorum-ca-1234", &COMPLETE);
    for (line, reason) in [("--name other", "no member-other.crt"), ("--listen-peer-urls http://localhost:1", "bypass")]
    {
        let failure = failure_of(&words(line), &[("ETCD_CERTS_DIR", &path)]);
        assert!(failure.contains(reason), "{line}: {failure}");
    }
    assert_eq!(started("--cert-file c --key-file k", &[("ETCD_CERTS_DIR", &path)]).1.len(), 1);
}

#[test]
fn an_unusable_recipient_never_leads_to_an_unencrypted_archive() {
    let recipient = ("ETCD_ARCHIVE_RECIPIENT", "unusable");
    assert!(start_check(&started("", &[("ETCD_ARCHIVE", "backups"), recipient]).0).is_err());
    assert!(start_check(&started("--archive backups", &[recipient]).0).is_err());
}

#[test]
fn a_flag_overrides_the_kvorum_variable_and_that_the_etcd_variable() {
    let both = [("ETCD_CONNECTION_THREADS", "3"), ("KVORUM_CONNECTION_THREADS", "2")];
    for (line, threads, warnings) in [("", 2, 1), ("--connection-threads 1", 1, 2)] {
        let (config, ignored) = started(line, &both);
        assert_eq!((config.requests.connection_threads, ignored.len()), (threads, warnings));
    }
}

#[test]
fn kvorum_variables_are_as_strict_as_flags_and_set_no_flag_of_etcd() {
    assert!(failure_of(&[], &[("KVORUM_CERTS_DIR", "/no/folder")]).contains("no such file"));
    assert!(failure_of(&[], &[("KVORUM_CONSOLE", "yes")]).contains("for KVORUM_CONSOLE"));
    let (config, ignored) = started("", &[("KVORUM_NAME", "a"), ("KVORUM_PORT", "tcp://10.0.0.1:2379")]);
    assert_eq!((config.name.as_str(), ignored), ("default", vec![LogValue::text("KVORUM_NAME")]));
}

#[test]
fn an_unknown_kvorum_variable_is_only_logged_and_without_its_value() {
    let folder = Folder::new();
    let beside_file = format!("--config-file={}", write(folder.path(), "etcd.yml", "name: m").display());
    let environment = pairs(&[
        ("KVORUM_BACKUP", "SECRET"),
        ("KVORUM_CONSOLE", "true"),
        ("KVORUM_PORT", "tcp://10.0.0.1:2379"),
        ("KVORUM_PEERS_PORT_2380_TCP_ADDR", "10.0.0.1"),
        ("KVORUM_SERVICE_HOST", "10.0.0.1"),
        ("KVORUM_SERVICE_PORT_CLIENT", "2379"),
        ("KVORUM_TEST_QUICK", "1"),
        ("KVORUM_SHIM_FOLDER", "/a"),
        ("KVORUM_REQUIRE_TOOLS", "1"),
        ("KVORUMCTL_USER", "root"),
    ]);
    for line in ["", &beside_file] {
        let Ok(Command::Serve { mut notices, .. }) = parse(&words(line), &environment) else { panic!("{line}") };
        notices.retain(|notice| notice.fields.iter().any(|(name, _)| *name == "environment-variable"));
        let [notice] = &notices[..] else { panic!("{line}: {notices:?}") };
        assert_eq!(notice.fields, [("environment-variable", LogValue::text("KVORUM_BACKUP"))]);
        assert!(notice.level == Level::Warn && notice.is_about_default());
    }
}
