//! The variables of the flags that etcd lacks.

use kvorum_testkit::Folder;
use kvorum_testkit::certificates::write;

use super::*;

/// The settings, and the variables about which the member warns.
fn started(line: &str, environment: &[(&str, &str)]) -> (Config, Vec<LogValue>) {
    match parse(&words(line), &pairs(environment)) {
        Ok(Command::Serve { config, notices }) => {
            let fields =
                notices.into_iter().filter(|notice| notice.level == Level::Warn).flat_map(|notice| notice.fields);
            (*config, fields.filter(|(name, _)| *name == "environment-variable").map(|(_, value)| value).collect())
        }
        other => panic!("{line}, {environment:?}: {other:?}"),
    }
}

#[test]
fn an_unknown_variable_sets_nothing_and_its_warning_has_the_nearest_name() {
    let folder = Folder::new();
    let beside_file = format!("--config-file={}", write(folder.path(), "etcd.yml", "name: m").display());
    for (line, name, nearest) in [
        ("", "ETCD_CONNECTION_THREADS", "KVORUM_CONNECTION_THREADS"),
        (&beside_file, "ETCD_CONNECTION_THREADS", "KVORUM_CONNECTION_THREADS"),
        ("", "KVORUM_CONECTION_THREADS", "KVORUM_CONNECTION_THREADS"),
        ("", "ETCD_SNAPSHOT_CUONT", "ETCD_SNAPSHOT_COUNT"),
    ] {
        let Ok(Command::Serve { config, notices }) = parse(&words(line), &pairs(&[(name, "3")])) else {
            panic!("{line} {name}")
        };
        assert_eq!(*config, super::config(line), "{line} {name}");

        let hint = LogValue::Text(format!("did you mean {nearest}?"));
        let fields = [("environment-variable", LogValue::text(name)), ("hint", hint)];
        assert!(notices.iter().any(|notice| notice.fields == fields), "{line} {name}: {notices:?}");
    }
}

#[test]
fn a_flag_overrides_its_kvorum_variable() {
    for (line, threads, warnings) in [("", 2, 0), ("--connection-threads 1", 1, 1)] {
        let (config, ignored) = started(line, &[("KVORUM_CONNECTION_THREADS", "2")]);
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
