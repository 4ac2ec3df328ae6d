//! Every setting that guards access or data, in every way of giving it, is in effect or reported with its right form.

use kvorum_testkit::Folder;
use kvorum_testkit::certificates::write;

use super::*;
use crate::file_names::place_of;
use crate::flags::{self, Flag, Group};
use crate::variable_names::{etcd_name, kvorum_name, variable_of};

/// The settings, unless the start is refused, and a line for each misconfiguration. An empty `file` is no file.
fn outcome(line: &str, environment: &[(&str, &str)], file: &str) -> (Option<Config>, Vec<String>) {
    let folder = Folder::new();
    let mut arguments = words(line);
    if !file.is_empty() {
        arguments.push(format!("--config-file={}", write(folder.path(), "etcd.yml", file).display()));
    }
    let (config, notices) = match parse_with_mistake(&arguments, &pairs(environment)) {
        Ok(Command::Serve { config, notices }) => (Some(*config), notices),
        Err(Rejection { failure: Failure::Refused { notices, .. }, .. }) => (None, notices),
        other => panic!("{line}, {environment:?}, {file}: {other:?}"),
    };
    let text = |notice: Notice| {
        let hint = notice.fields.iter().find(|(name, _)| *name == "hint").expect("it has a remedy");
        format!("{}: {}", notice.message, hint.1.to_json())
    };
    (config, notices.into_iter().filter(Notice::is_misconfiguration).map(text).collect())
}

#[track_caller]
fn assert_reported(line: &str, environment: &[(&str, &str)], file: &str, parts: &[&str]) {
    let (_, found) = outcome(line, environment, file);
    let has_parts = |text: &String| parts.iter().all(|part| text.contains(part));
    assert!(found.iter().any(has_parts), "{line}, {environment:?}, {file:?}: {parts:?} is not in {found:?}");
}

/// A value that asks for the flag's protection, and another one.
fn samples(flag: &Flag) -> [&'static str; 2] {
    match flag.kind {
        Kind::Bool if flag.asks_for_protection("true") => ["true", "false"],
        Kind::Bool => ["false", "true"],
        Kind::Unsigned => ["17", "18"],
        Kind::Duration => ["17s", "18s"],
        Kind::Urls => ["http://127.0.0.1:17", "http://127.0.0.1:18"],
        Kind::OneOf(allowed) => [allowed[1], allowed[0]],
        Kind::Gates => ["InitialCorruptCheck=true", "InitialCorruptCheck=false"],
        _ => ["/one", "/other"],
    }
}

fn yaml_value(flag: &Flag, text: &str) -> String {
    match flag.kind {
        Kind::Duration => text.replace('s', "000000000"),
        Kind::TextSet if !flag.is(&flags::CORS) && !flag.is(&flags::HOST_WHITELIST) => format!("[{text}]"),
        _ => text.to_owned(),
    }
}

/// The line of a file that sets a flag, in the place that the remedies name.
fn yaml(flag: &Flag, text: &str) -> String {
    let place = place_of(flag.name).expect("a file can set it");
    let (name, sections) = place.split_once(" in the section ").unwrap_or((flag.name, ""));
    let sections = sections.rsplit('.').filter(|section| !section.is_empty());
    sections.fold(format!("{name}: {}", yaml_value(flag, text)), |inner, section| format!("{section}: {{{inner}}}"))
}

const CREATED_PATHS: [Flag; 4] =
    [flags::DATA_DIR.flag, flags::WAL_DIR.flag, flags::ARCHIVE.flag, flags::AUDIT_LOG.flag];

fn guards() -> impl Iterator<Item = &'static Flag> {
    FLAGS.iter().filter(|flag| flag.is_guard() && !flag.is(&flags::CONFIG_FILE))
}

#[test]
fn every_guard_that_is_misspelled_or_overridden_is_reported() {
    for flag in guards() {
        let (name, [asked, other]) = (flag.name, samples(flag));
        let is_own = flag.group == Group::Own;
        let variable = variable_of(name);
        let place = place_of(name).expect("a file can set it");
        // A switch may protect by default, so something must turn it off.
        let opposite = if flag.kind == Kind::Bool { format!("--{name}={other}") } else { String::new() };
        let opposite_file = if flag.kind == Kind::Bool { yaml(flag, other) } else { "name: m".to_owned() };

        let mut wrong_variables = vec![variable.to_lowercase(), format!("\u{feff}{variable}"), format!("{variable} ")];
        wrong_variables.extend((name.len() > 7).then(|| format!("{variable}X")));
        wrong_variables.push(if is_own { etcd_name(name) } else { kvorum_name(name) });
        for wrong in &wrong_variables {
            assert_reported(&opposite, &[(wrong, asked)], "", &["is ignored", &format!("rename it to {variable}")]);
            assert_reported("", &[(wrong, asked)], &opposite_file, &[if is_own { &variable } else { &place }]);
        }

        let value = yaml_value(flag, asked);
        let right = yaml(flag, asked);
        for (wrong, part) in [
            (format!("{}_: {value}", name.replace('-', "_")), &*place),
            (format!("--{name}: {value}"), &place),
            (format!("{variable}: {value}"), &place),
            (format!("kvorum: {{{name}: {value}}}"), &place),
            (format!("socket-options: {{{name}: {value}}}"), &place),
            (format!("---\n{name}: {value}"), "first YAML document"),
        ] {
            assert_reported("", &[], &format!("{opposite_file}\n{wrong}"), &["is ignored", part]);
        }
        assert_reported("", &[], &format!("{right}\n{}", yaml(flag, other)), &["line 1", "twice"]);

        let argument = format!("--{name}={asked}");
        let beside = if is_own { "overridden by" } else { &place };
        assert_reported(&format!("--name {argument} {opposite}"), &[], "", &[name, "taken as the value of --name"]);
        if !flag.is(&flags::AUTO_REPAIR) && !flag.is(&flags::WAIT_FOR_FOUNDERS) {
            assert_reported(&argument, &[], &yaml(flag, other), &[name, beside]);
            assert_reported("", &[(&variable, asked)], &yaml(flag, other), &[&variable, beside]);
        }
        let (_, found) = outcome(&argument, &[(&variable, asked)], &right);
        assert!(found.iter().all(|text| text.contains("has no effect")), "{name} is the same everywhere: {found:?}");
    }
}

#[test]
fn a_protection_of_our_own_with_the_prefix_of_etcd_stops_the_start_and_names_its_variable() {
    for (line, name, value) in [
        ("", "CERTS_DIR", "/not/mounted"),
        ("", "REQUIRE_AUTH", "true"),
        ("", "ARCHIVE", "/a"),
        ("--archive=/a", "ARCHIVE_RECIPIENT", "age1"),
        ("--archive=/a", "ARCHIVE_RETENTION", "365d"),
        ("--archive=/a", "ARCHIVE_INSTANCE_CREDENTIALS", "true"),
        ("", "AUDIT_LOG", "/a"),
        ("--audit-log=/a", "AUDIT_LOG_FAILURE", "refuse-writes"),
        ("--audit-log=/a", "AUDIT_LOG_ROTATION_CONFIG_JSON", r#"{"maxbackups":99}"#),
    ] {
        for file in ["", "name: m"] {
            let (config, found) = outcome(line, &[(&format!("ETCD_{name}"), value)], file);
            let remedy = format!("rename it to KVORUM_{name},");
            assert!(config.is_none() && found.iter().any(|text| text.contains(&remedy)), "{name}, {file}: {found:?}");
        }
    }
}

#[test]
fn an_empty_variable_with_the_prefix_of_etcd_is_not_to_be_given_a_value() {
    assert_reported("", &[("ETCD_CERTS_DIR", "")], "", &["remove it, or set KVORUM_CERTS_DIR instead"]);
}

#[test]
fn the_certificates_of_a_script_for_etcd_stop_no_start() {
    let folder = Folder::new();
    let starts = || outcome("", &[("ETCD_CERTS_DIR", &folder.path().to_string_lossy())], "").0.is_some();
    assert!(!starts(), "an empty folder may be a volume that is not mounted");
    write(folder.path(), "ca.crt", "");
    assert!(starts());
    write(folder.path(), "member-default.crt", "");
    assert!(!starts());
}

#[test]
fn every_guard_that_a_later_value_replaces_is_reported() {
    let presets = [flags::AUTO_REPAIR.flag, flags::WAIT_FOR_FOUNDERS.flag];
    let adds_up = |flag: &Flag| flag.is(&flags::ARCHIVE_RECIPIENT);
    for flag in guards().filter(|flag| !flag.is_in(&presets) && flag.kind != Kind::Urls && !adds_up(flag)) {
        let (name, [asked, other]) = (flag.name, samples(flag));
        assert_reported(&format!("--{name}={asked} --{name}={other}"), &[], "", &[name, "is given twice"]);
        if flag.group == Group::Own {
            let variable = variable_of(name);
            assert_reported(&format!("--{name}={other}"), &[(&variable, asked)], "", &[&variable, "overridden by"]);
        }
    }
}

#[test]
fn every_guard_of_our_own_without_a_value_is_reported() {
    for flag in guards().filter(|flag| flag.group == Group::Own) {
        let (name, variable) = (flag.name, variable_of(flag.name));
        let line =
            if flag.is(&flags::ARCHIVE) || flag.is(&flags::AUDIT_LOG) { "" } else { "--archive=a --audit-log=b" };
        assert_reported(line, &[], &format!("{name}:"), &[name, "line 1", "is empty"]);
        for file in ["", "name: m"] {
            assert_reported(line, &[(&variable, "")], file, &[&variable, "is empty"]);
        }
    }
    assert_reported("", &[("ETCD_AUDIT_LOG", "")], "", &["ETCD_AUDIT_LOG is empty"]);
}

#[test]
fn a_name_that_is_written_as_a_section_is_reported() {
    for (file, part) in [
        ("auth: {enabled: true}", "write require-auth at the top level"),
        ("auth: {required: true}", "write require-auth at the top level"),
        ("audit: {log: /a}", "write audit-log at the top level"),
        ("certs: {dir: /a}", "write certs-dir at the top level"),
    ] {
        assert_reported("", &[], file, &[part]);
    }
    assert_eq!(outcome("", &[], "auth: {enabled: false}\ntracing: {enabled: true}").1, [""; 0]);
}

#[test]
fn a_variable_that_leaves_a_port_with_tls_open_is_reported() {
    let tls = "--auto-tls --listen-client-urls=https://localhost:1 --advertise-client-urls=https://localhost:1";
    assert_reported(tls, &[("ETCD_TRUSTED_CA_FILE", "")], "", &["ETCD_TRUSTED_CA_FILE", "is empty"]);
    for name in ["ETCD_TRUSTED_CA_FILE", "ETCD_CLIENT_CERT_AUTH"] {
        assert_eq!(outcome("", &[(name, "")], "").1, [""; 0]);
    }
    assert_eq!(outcome(tls, &[("ETCD_CLIENT_CERT_AUTH", ""), ("ETCD_PEER_CLIENT_CERT_AUTH", "")], "").1, [""; 0]);
    assert_eq!(outcome(tls, &[("ETCD_TRUSTED_CA_FILE", ""), ("ETCD_CLIENT_CERT_AUTH", "false")], "").1, [""; 0]);
    assert_reported(tls, &[("ETCD_CLIENT_TRUSTED_CA_FILE", "/a")], "", &["rename it to ETCD_TRUSTED_CA_FILE"]);
}

#[test]
fn a_time_that_has_no_effect_is_reported() {
    assert_reported("--scrub-interval=-1h", &[], "", &["--scrub-interval is negative"]);
    assert_reported("--auth-token=simple,ttl=10s", &[], "", &["--auth-token does not set the lifetime"]);
    assert_reported("--auth-token=jwt --auth-token-ttl=9", &[], "", &["--auth-token-ttl does not set the lifetime"]);
    for line in ["--scrub-interval=0", "--auth-token-ttl=9", "--auth-token=jwt,ttl=9s --auth-token-ttl=9"] {
        assert_eq!(outcome(line, &[], "").1, [""; 0], "{line}");
    }
}

#[test]
fn guessed_and_old_names_are_reported() {
    for (variable, part) in [
        (("KVORUM_ENABLE_AUTH", "true"), "rename it to KVORUM_REQUIRE_AUTH"),
        (("KVORUM_AUTH_ENABLED", "true"), "rename it to KVORUM_REQUIRE_AUTH"),
        (("KVORUM_ROOT_PASSWORD", "x"), "names a file with the password"),
        (("ETCD_ROOT_PASSWORD", "x"), "names a file with the password"),
        (("KVORUM_ARCHIVE_URL", "s3://a/b"), "rename it to KVORUM_ARCHIVE"),
        (("KVORUM_ARCHIVE_DIR", "/a"), "rename it to KVORUM_ARCHIVE"),
    ] {
        assert_reported("", &[variable], "", &[variable.0, part]);
        assert_reported("", &[variable], "name: m", &[variable.0, part]);
    }
    for old in [("ETCD_EXPERIMENTAL_INITIAL_CORRUPT_CHECK", "true"), ("ETCD_EXPERIMENTAL_CORRUPT_CHECK_TIME", "1h")] {
        assert_reported("", &[old], "name: m", &[old.0, "beside a configuration file"]);
    }
}

#[test]
fn a_configuration_file_that_is_not_read_is_reported() {
    for name in ["ETCD_CONFIG", "KVORUM_CONFIG"] {
        assert_reported("", &[(name, "/etc/etcd.yml")], "", &[name, "rename it to ETCD_CONFIG_FILE"]);
        assert_eq!(outcome("", &[(name, "/etc/etcd.yml")], "name: m").1, [""; 0]);
        assert_eq!(outcome("", &[(name, "/etc/default/etcd")], "").1, [""; 0]);
    }
    assert_reported("--config-file=", &[], "", &["--config-file is empty"]);
    assert_eq!(outcome("--config-file=", &[], "name: m").1, [""; 0]);
}

#[test]
fn every_flag_that_etcd_lacks_applies_beside_a_file() {
    let certificates = Folder::new();
    for name in ["ca.crt", "member-default.crt", "member-default.key"] {
        write(certificates.path(), name, "");
    }
    let value = |flag: &Flag| match flag.kind {
        _ if flag.is(&flags::CERTS_DIR) => certificates.path().display().to_string(),
        _ if flag.is(&flags::AUDIT_LOG_ROTATION_CONFIG_JSON) => r#"{"maxsize":7}"#.to_owned(),
        Kind::Bool => (flag.default == "false").to_string(),
        Kind::Unsigned => "77777777".to_owned(),
        _ => samples(flag)[0].to_owned(),
    };
    let own = || FLAGS.iter().filter(|flag| flag.group == Group::Own);
    let line = own().map(|flag| format!("--{}={}", flag.name, value(flag))).collect::<Vec<_>>().join(" ");
    let variables: Vec<_> = own().map(|flag| (variable_of(flag.name), value(flag))).collect();
    let variables: Vec<_> = variables.iter().map(|(name, value)| (&**name, &**value)).collect();

    let expected = (Some(config(&format!("--max-wals=3 {line}"))), Vec::new());
    assert_eq!(outcome(&line, &[], "max-wals: 3"), expected);
    assert_eq!(outcome("", &variables, "max-wals: 3"), expected);

    let (config, _) = outcome("--root-password-file=p", &[("KVORUM_ARCHIVE", "/a")], "require-auth: true");
    assert!(config.is_some_and(|config| config.auth.root_password_file.is_some() && config.archive.is_some()));
}

#[test]
fn an_unusable_setting_beside_a_file_stops_the_start_as_it_does_without_one() {
    for (line, variable) in [
        ("--certs-dir=/no/folder", ("A", "")),
        ("--archive=/a --archive-recipient=", ("A", "")),
        ("", ("KVORUM_REQUIRE_AUTH", "true\r")),
        ("", ("KVORUM_AUDIT_LOG_FAILURE", "stop")),
        ("", ("KVORUM_CERTS_DIR", "/no/folder")),
        ("", ("ETCD_CERTS_DIR", "/no/folder")),
    ] {
        for file in ["", "name: m"] {
            assert!(outcome(line, &[variable], file).0.is_none(), "{line} {variable:?} {file}");
        }
    }
    // The server refuses these settings.
    let (config, _) = outcome("--require-auth --root-password-file=SECRET", &[], "name: m");
    assert!(config.is_some_and(|config| config.auth.is_required && config.auth.root_password_file.is_some()));
}

#[test]
fn no_member_starts_without_a_protection_that_was_asked_for() {
    let open = "--advertise-client-urls=http://a:1 --listen-client-urls=http://0.0.0.0:1";
    let secure = "listen-client-urls: https://localhost:1\nclient-transport-security";
    let none = ("A", "");
    for (line, variable, file) in [
        ("--require-auth", none, "require-auth: false"),
        ("", ("KVORUM_REQUIRE_AUTH", "true"), "require-auth: false"),
        ("", ("ETCD_REQUIRE_AUTH", "true"), ""),
        ("", ("KVORUM_CERT_FILE", "c"), ""),
        ("--name --require-auth", none, ""),
        ("", none, "require_auth: true"),
        ("", none, "name: m\n---\nrequire-auth: true"),
        ("", none, "require-auth: true\nrequire-auth: false"),
        ("--cert-file=c --key-file=k", none, "name: m"),
        ("--peer-auto-tls", none, "name: m"),
        ("", ("ETCD_CLIENT_CERT_AUTH", "true"), "client-transport-security: {auto-tls: true}"),
        ("", ("ETCD_TLS_MIN_VERSION", "TLS1.3"), "name: m"),
        ("", none, "archive: /a\narchive_recipient: [age1]"),
        (&format!("{open} --auto-tls"), none, ""),
        (&format!("{open} --cert-file=c --key-file=k --client-cert-auth"), none, ""),
        ("--listen-peer-urls=http://0.0.0.0:2 --peer-client-cert-auth", none, ""),
        ("--client-cert-auth", none, ""),
        ("--cert-file=c --key-file=k --trusted-ca-file=a", none, ""),
        ("--peer-client-cert-auth --initial-cluster=default=http://localhost:2380,m=http://localhost:2", none, ""),
        ("--certs-dir=", none, ""),
        ("", ("KVORUM_CERTS_DIR", ""), ""),
        ("", ("KVORUM_REQUIRE_AUTH", ""), ""),
        ("", none, "require-auth:"),
        ("--archive=/a", ("KVORUM_ARCHIVE_RECIPIENT", ""), ""),
        ("--archive=/a", ("ETCD_ARCHIVE_RECIPIENT", ""), ""),
        ("", ("KVORUM_ROOT_PASSWORD", "x"), ""),
    ] {
        assert!(outcome(line, &[variable], file).0.is_none(), "{line} {variable:?} {file}");
    }

    for (line, variable, file) in [
        ("--require-auth=false", ("KVORUM_REQUIRE_AUTH", "true"), ""),
        ("--cert-file=other --auto-tls", none, "client-transport-security: {cert-file: c, key-file: k}"),
        ("--client-cert-auth", none, &format!("{secure}: {{cert-file: c, key-file: k, trusted-ca-file: a}}")),
        ("", ("ETCD_CA_FILE", "for a script"), ""),
        ("", ("ETCD_ARCHIVE_RECIPIENTS", "age1"), ""),
        ("--listen-peer-urls=http://0.0.0.0:2 --peer-cert-file=c --peer-key-file=k", none, ""),
        ("--cert-file=c --key-file=k", none, ""),
        ("--peer-client-cert-auth", none, ""),
        ("--certs-dir= --auto-tls", none, ""),
        ("--auto-tls --trusted-ca-file=", none, ""),
        ("", ("ETCD_CERTS_DIR", ""), ""),
        ("--archive=/a", ("ETCD_ARCHIVE", "/b"), ""),
        ("", ("ETCD_CONSOLE", "false"), ""),
        ("", ("ETCD_ARCHIVE_RETENTION", "30d"), ""),
        ("", ("ETCD_ROOT_PASSWORD_FILE", "/for/a/script"), ""),
        ("", ("ETCD_ROOT_PASSWORD", "for a script that enables authentication"), ""),
        ("--require-auth=false", ("KVORUM_ROOT_PASSWORD", "x"), ""),
    ] {
        let (config, found) = outcome(line, &[variable], file);
        assert!(config.is_some() && !found.is_empty(), "{line} {variable:?} {file}");
    }
}

#[test]
fn what_is_plainly_not_meant_is_reported() {
    let tls = "--cert-file=c --key-file=k --advertise-client-urls=https://a:1 --listen-client-urls=https://0.0.0.0:1";
    for (line, file, part) in [
        ("--require-auth true", "", "write --require-auth=true or --require-auth=false"),
        ("--config=etcd.yml", "", "write --config-file"),
        ("--certs-dir=", "", "--certs-dir is empty"),
        ("--host-whitelist=", "", "--host-whitelist is empty"),
        (&format!("{tls} --trusted-ca-file="), "", "--trusted-ca-file is empty"),
        ("--archive-recipient=age1", "", "no effect without --archive"),
        ("--audit-log-failure=refuse-writes", "", "no effect without --audit-log"),
        ("--auto-tls", "", "write https:// in --listen-client-urls"),
        ("--peer-auto-tls", "", "write https:// in --listen-peer-urls"),
        (&format!("{tls},http://0.0.0.0:2 --client-cert-auth"), "", "does not protect 0.0.0.0:2"),
        ("", "cors: '\"http://a\"'", "remove the quotes"),
        ("", "peer-transport-security: {allowed-cn: ['a', ' b']}", "white space"),
        ("", "peer-transport-security: {auto-tls: true, allowed-cn: []}", "--peer-cert-allowed-cn is empty"),
        ("--peer-cert-allowed-cn=", "", "--peer-cert-allowed-cn is empty"),
        ("", "client-cert-auth: true", "write client-cert-auth in the section client-transport-security"),
        ("", "peer_transport_security: {cert-file: a}", "write cert-file in the section peer-transport-security"),
        ("", "client-transport-security: {require-auth: true}", "write require-auth at the top level"),
        ("", "peer-transport-security: {crl-file: a}", "write CRLFile in the section PeerTLSInfo"),
        ("", "reqiure-auth: 'yes'", "write require-auth at the top level"),
        ("", "require-auth: false\nRequire-Auth: true", "twice"),
    ] {
        assert_reported(line, &[], file, &[part]);
    }
    assert_reported("", &[("ETCD_CONFIG_FILE", "other.yml")], "name: m", &["overridden by --config-file"]);
    assert_reported("", &[("KVORUM_CONFIG_FILE", "etcd.yml")], "", &["rename it to ETCD_CONFIG_FILE"]);
    assert_reported("", &[("ETCD_CERTS_DIR", "/not/mounted")], "", &["rename it to KVORUM_CERTS_DIR"]);
    assert_reported("", &[("ETCD_AUTO_REPAIR", "no"), ("KVORUM_AUTO_REPAIR", "true")], "", &["KVORUM_AUTO_REPAIR"]);
    assert_reported("", &[("ETCD_DATA_DIR", "/var/lib/kvorum")], "name: m", &["write data-dir at the top level"]);
}

#[test]
fn a_path_that_nobody_meant_is_reported_and_gets_no_archive() {
    let paths = [
        "10.0.0.1:/SECRET",
        "backup@host:SECRET",
        "[::1]:/SECRET",
        r"\\host\SECRET",
        "s3//SECRET",
        "${SECRET}",
        "$SECRET/a",
        "$(SECRET)",
        "%SECRET%",
        "{{ SECRET }}",
        "~/SECRET",
        "\"s3://SECRET",
        "“s3://SECRET”",
        "\u{feff}s3://SECRET",
    ];
    for (flag, path) in CREATED_PATHS.iter().flat_map(|flag| paths.map(|path| (flag, path))) {
        let (config, found) = outcome("", &[(&variable_of(flag.name), path)], "");
        assert!(config.is_some_and(|config| config.archive.is_none()), "{path}");
        assert!(matches!(&found[..], [one] if one.contains(flag.name) && !one.contains("SECRET")), "{path}: {found:?}");

        if !path.starts_with('\u{feff}') {
            assert_eq!(outcome("", &[(&variable_of(flag.name), &format!("./{path}"))], "").1, [""; 0], "{path}");
        }
    }
    assert_reported("", &[("ETCD_DATA_DIR", "./data\r")], "", &["Unix line ends", "move what it has written"]);

    // These do not end up in the working directory, so they keep their archive.
    for location in ["/backups/${HOSTNAME}", "s3://bucket/$CLUSTER"] {
        let (config, found) = outcome(&format!("--archive={location}"), &[], "");
        assert!(config.is_some_and(|config| config.archive.is_some()) && found.len() == 1, "{location}: {found:?}");
    }
}

#[test]
fn a_switch_or_a_comment_as_a_path_is_reported_and_stays_in_use() {
    let paths =
        [("true", "switch"), ("False", "switch"), ("off", "switch"), ("/a # b", "comment"), ("a #b", "comment")];
    let cases = CREATED_PATHS.iter().flat_map(|flag| paths.map(|case| (*flag, case)));
    let further = [(flags::ARCHIVE.flag, ("s3://a/b # c", "comment")), (flags::AUDIT_LOG.flag, ("1", "switch"))];
    for (flag, (path, part)) in cases.chain(further) {
        let (config, found) = outcome("", &[(&variable_of(flag.name), path)], "");
        assert!(matches!(&found[..], [one] if one.contains(flag.name) && one.contains(part)), "{path}: {found:?}");
        assert_eq!(config.expect("it starts").archive.is_some(), flag.is(&flags::ARCHIVE), "{path}");
    }
}

#[test]
fn two_spellings_of_one_path_are_not_reported() {
    let folder = Folder::new();
    let here = std::env::current_dir().expect("a working directory");
    std::os::unix::fs::symlink(&here, folder.join("link")).expect("a link");
    for (path, file) in [
        (here.join("d"), "data-dir: d"),
        (here.join("../config/d"), "data-dir: ./d"),
        (folder.join("link/d"), "data-dir: d"),
        (here.join("m.etcd"), "name: m"),
    ] {
        assert_eq!(outcome("", &[("ETCD_DATA_DIR", &path.display().to_string())], file).1, [""; 0], "{path:?}");
    }

    let file = write(folder.path(), "etcd.yml", "name: m");
    std::os::unix::fs::symlink(&file, folder.join("link.yml")).expect("a link");
    let line = format!("--config-file={}", folder.join("link.yml").display());
    assert_eq!(outcome(&line, &[("ETCD_CONFIG_FILE", &file.display().to_string())], "").1, [""; 0]);
}

#[test]
fn what_is_unrelated_or_harmless_is_not_reported() {
    let service = [("ETCD_NAME", "host"), ("ETCD_DATA_DIR", "/var/lib/kvorum"), ("KVORUM_AUTO_REPAIR", "true")];
    let others = [
        ("ETCD_PORT", "tcp://10.0.0.1:2379"),
        ("ETCD_ARCHIVE_PORT", "tcp://10.0.0.1:2379"),
        ("KVORUM_SERVICE_HOST", "10.0.0.1"),
        ("ETCD_VERSION", "3.7.1"),
        ("ETCD_CONF_FILE", "/etc/etcd.yml"),
        ("ETCD_ARCHIVE_URL", "https://host/etcd-v3.7.1-linux-amd64.tar.gz"),
        ("ETCD_EXPERIMENTAL_INITIAL_CORRUPT_CHECK", "false"),
        ("ETCD_CERT_FILE", ""),
        ("KVORUM_ARCHIVE_RETENTION", ""),
        ("KVORUM_CONNECTION_THREADS", ""),
        ("ETCD_ARCHIVE", "etcd-v3.7.1-linux-amd64.tar.gz"),
        ("ETCD_CONSOLE", "/dev/ttyS0"),
        ("ETCD_CONNECTION_THREADS", "many"),
        ("ETCD_REQUIRE_AUTH", "false"),
        ("ETCDCTL_CERTS_DIR", "/certs"),
        ("KVORUMCTL_CERTS_DIR", "/certs"),
        ("DATA_DIR", "/data"),
    ];
    let peer_tls = "{cert-file: c, key-file: k, trusted-ca-file: a, allowed-cn: [], allowed-hostname: [a]}";
    let scripts = [("ETCD_CERTS_DIR", "/certs"), ("ETCD_CERTFILE", "/certs/client.crt")];
    let tls = "--cert-file=c --key-file=k --advertise-client-urls=https://a:1 --listen-client-urls=https://0.0.0.0:1";
    for (line, environment, file) in [
        ("", &others[..], ""),
        ("--name=a --log-level=debug --enable-pprof", &others, "max_wals: 1"),
        ("--auto-repair --auto-repair=false", &service, ""),
        ("--data-dir=/data/", &service, "data-dir: /data\nauto-repair: false"),
        (tls, &scripts, ""),
        ("--require-auth --root-password-file=p", &[("ETCD_ROOT_PASSWORD", "for etcdctl")], ""),
        ("--archive=/a#b --data-dir=1 --wal-dir=/on", &[("KVORUM_ARCHIVE", "")], ""),
        ("--archive=/a", &[], "archive:"),
        ("", &[], &format!("listen-peer-urls: https://[::1]:2\npeer-transport-security: {peer_tls}")),
        ("", &[], "peer-transport-security: {allowed-cn: []}\nclient-transport-security: {allowed-hostname: []}"),
        (&format!("{tls},http://127.0.0.1:2 --client-cert-auth"), &[], ""),
        ("--archive=s3://bucket/a%20b%2F?endpoint=https://host:1", &[], ""),
        ("", &[], include_str!("every-setting.yml")),
    ] {
        let (config, found) = outcome(line, environment, file);
        assert!(config.is_some() && found.is_empty(), "{line}, {file}: {found:?}");
    }
}
