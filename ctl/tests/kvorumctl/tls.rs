//! Connections to a member that requires client certificates. Tests in `interop` compare the errors with etcdctl's.

use std::path::Path;
use std::process::Command;

use kvorum_testkit::Folder;
use kvorum_testkit::certificates::{Authority, CertificateSpec, write, write_pair};
use kvorum_testkit::command::{self, Outcome, finish};
use kvorum_testkit::tools::{kvorumctl, or_skip, released};
use rustix::process::Signal;

use super::server::{RunningCommand, TestServer, with_enough_time, words};

/// Flags for a command that cannot connect.
const SHORT_TIMEOUTS: &str = "--command-timeout 300ms --dial-timeout 300ms";

/// A member that requires client certificates, and a folder with certificates from its CA and from an unknown one.
struct TlsServer {
    files: Folder,
    authority: Authority,
    server: TestServer,
}

impl TlsServer {
    fn new() -> Self {
        let files = Folder::new();
        let authority = Authority::new("authority");
        let stranger = Authority::new("stranger");
        write(files.path(), "ca.crt", authority.pem());
        let names = &["127.0.0.1"];
        write_pair(files.path(), "server", &authority.issue(CertificateSpec { names, ..CertificateSpec::default() }));
        write_pair(files.path(), "client", &authority.issue(CertificateSpec::default()));
        write_pair(files.path(), "stranger", &stranger.issue(CertificateSpec::default()));
        let secured = |flags: &str| replace_folder(files.path(), flags);
        let server = TestServer::start_with_flags(&[
            "--client-cert-auth",
            &secured("--cert-file=@/server.crt"),
            &secured("--key-file=@/server.key"),
            &secured("--trusted-ca-file=@/ca.crt"),
        ]);
        Self { files, authority, server }
    }

    fn issue(&self, name: &str, spec: CertificateSpec) {
        write_pair(self.files.path(), name, &self.authority.issue(spec));
    }

    /// A command with environment variables. `@` is replaced by the folder in both.
    fn command(&self, line: &str, variables: &[(&str, &str)]) -> Command {
        let mut command = self.server.command(&words(&replace_folder(self.files.path(), line)));
        command.envs(variables.iter().map(|(name, value)| (name, replace_folder(self.files.path(), value))));
        command
    }

    fn run(&self, line: &str, variables: &[(&str, &str)]) -> Outcome {
        finish(self.command(line, variables), "")
    }

    /// Starts a long-running command with a trusted client certificate.
    fn start(&self, line: &str) -> RunningCommand {
        RunningCommand::start(self.command(line, &TRUSTED_CLIENT))
    }
}

fn replace_folder(folder: &Path, text: &str) -> String {
    text.replace('@', &folder.display().to_string())
}

const TRUSTED_CLIENT: [(&str, &str); 3] =
    [("KVORUMCTL_CACERT", "@/ca.crt"), ("KVORUMCTL_CERT", "@/client.crt"), ("KVORUMCTL_KEY", "@/client.key")];

#[test]
fn trusted_client_certificates_are_accepted() {
    let secured = TlsServer::new();
    let flags = "--cacert @/ca.crt --cert @/client.crt --key @/client.key";
    let outcome = secured.run(&format!("put a 1 {flags}"), &[]);
    assert_eq!((outcome.code, &*outcome.output, &*outcome.errors), (0, "OK\n", ""));
    assert_eq!(secured.run("get a", &TRUSTED_CLIENT).output, "a\n1\n");
    // Each KVORUMCTL_* variable takes precedence over its ETCDCTL_* equivalent.
    let etcdctl_variables =
        [("ETCDCTL_CACERT", "/none"), ("ETCDCTL_CERT", "@/stranger.crt"), ("ETCDCTL_KEY", "@/stranger.key")];
    assert_eq!(secured.run("get a", &[&TRUSTED_CLIENT[..], &etcdctl_variables].concat()).output, "a\n1\n");
    let mixed_variables = [("ETCDCTL_CACERT", "@/ca.crt"), TRUSTED_CLIENT[1], ("ETCDCTL_KEY", "@/client.key")];
    assert_eq!(secured.run("get a", &mixed_variables).output, "a\n1\n");
    let skip_verify = [("KVORUMCTL_INSECURE_SKIP_TLS_VERIFY", "true"), TRUSTED_CLIENT[1], TRUSTED_CLIENT[2]];
    assert_eq!(secured.run("get a", &skip_verify).output, "a\n1\n");
    // For an endpoint without a scheme, kvorumctl uses TLS only if a variable or flag asks for it.
    let address = secured.server.address();
    let tls_by_default = [("KVORUMCTL_INSECURE_TRANSPORT", "false")];
    assert_eq!(
        secured.run(&format!("get a --endpoints {address}"), &[&TRUSTED_CLIENT[..], &tls_by_default].concat()).output,
        "a\n1\n"
    );
    assert_eq!(secured.run(&format!("get a {SHORT_TIMEOUTS} --endpoints {address}"), &[]).code, 1);
}

#[test]
fn tls_flags_apply_to_sockets_that_have_tls() {
    let authority = Authority::new("authority");
    for (names, is_accepted) in [(&["etcd.sock"], true), (&["localhost"], true), (&["other.sock"], false)] {
        let files = Folder::new();
        write(files.path(), "ca.crt", authority.pem());
        write_pair(files.path(), "server", &authority.issue(CertificateSpec { names, ..CertificateSpec::default() }));
        let flags = "--cert-file=@/server.crt --key-file=@/server.key --advertise-client-urls=unix://@/plain \
                     --listen-client-urls=unix://@/plain,unixs://@/etcd.sock,unixs://@/etcd.sock:2379";
        let server = TestServer::start_with_flags(&words(&replace_folder(files.path(), flags)));
        let run = |endpoint: &str, timeouts: &str| {
            server.run(&replace_folder(
                files.path(),
                &format!("get a --cacert @/ca.crt --endpoints {endpoint} {timeouts}"),
            ))
        };
        assert_eq!(run("unix://@/plain", "").code, 0);
        if is_accepted {
            for endpoint in ["unix://@/etcd.sock", "unixs://@/etcd.sock", "unix:@/etcd.sock:2379"] {
                assert_eq!(run(endpoint, "").errors, "", "{endpoint} with a certificate for {names:?}");
            }
        } else {
            let is_explained = |outcome: &Outcome| outcome.errors.contains("not valid for name");
            let outcome = with_enough_time(|timeouts| run("unix://@/etcd.sock", timeouts), is_explained);
            assert!(is_explained(&outcome), "{outcome:?}");
            assert_eq!(run("unixs://@/plain", SHORT_TIMEOUTS).code, 1);
        }
    }
}

#[test]
fn certificate_errors_are_explained() {
    let secured = TlsServer::new();
    secured.issue("expired", CertificateSpec { years: (2000, 2001), ..CertificateSpec::default() });
    let uses = vec![rcgen::ExtendedKeyUsagePurpose::ServerAuth];
    secured.issue("serving", CertificateSpec { uses, ..CertificateSpec::default() });
    for (line, detail) in [
        ("--cacert @/ca.crt", "CertificateRequired: client certificate required; give one with --cert and --key"),
        ("--cacert @/ca.crt --cert @/expired.crt --key @/expired.key", "renew it"),
        ("--cacert @/ca.crt --cert @/serving.crt --key @/serving.key", "issued with clientAuth"),
        (
            "--cacert @/ca.crt --cert @/stranger.crt --key @/stranger.key",
            "UnknownCA: the server does not trust who signed",
        ),
        ("--cert @/client.crt --key @/client.key", "ertificate"),
        ("--cacert @/stranger.crt", "x509: certificate signed by unknown authority"),
        ("--insecure-skip-tls-verify", "CertificateRequired"),
    ] {
        let run = |timeouts: &str| secured.run(&format!("get a {line} {timeouts}"), &[]);
        let outcome = with_enough_time(run, |outcome| outcome.errors.contains(detail));
        assert_eq!((outcome.code, &*outcome.output), (1, ""), "{line}: {outcome:?}");
        assert!(outcome.errors.starts_with("Error: context deadline exceeded\n"), "{line}: {outcome:?}");
        assert!(outcome.errors.contains(detail), "{line}: {outcome:?}");
    }
}

#[test]
fn every_kind_of_client_key_signs() {
    let secured = TlsServer::new();
    for curve in [
        &rcgen::PKCS_ECDSA_P256_SHA256,
        &rcgen::PKCS_ECDSA_P384_SHA384,
        &rcgen::PKCS_ED25519,
        &rcgen::PKCS_RSA_SHA256,
        &rcgen::PKCS_ECDSA_P521_SHA512,
    ] {
        secured.issue("client", CertificateSpec { curve, ..CertificateSpec::default() });
        let outcome = secured.run("put a 1", &TRUSTED_CLIENT);
        assert_eq!((&*outcome.output, &*outcome.errors), ("OK\n", ""), "{curve:?}");
    }
}

/// Fails if AWS-LC seeds its random numbers from the processor's jitter, which `.cargo/config.toml` turns off.
#[test]
#[ignore = "needs etcdctl and bash"]
fn a_call_costs_less_cpu_than_that_of_etcdctl() {
    let Some(etcdctl) = or_skip(released("etcdctl")) else { return };
    let secured = TlsServer::new();
    let cpu_seconds = |program: &Path| -> f64 {
        let script = r#"set -e; TIMEFORMAT="%U %S"; time for _ in {1..10}; do "$@" >/dev/null 2>&1; done"#;
        let call = "get a --cacert @/ca.crt --cert @/client.crt --key @/client.key --command-timeout 60s --endpoints";
        let mut bash = command::of(Path::new("bash"));
        bash.env("LC_ALL", "C").args(["-c", script, "bash"]).arg(program);
        bash.args(words(&replace_folder(secured.files.path(), call))).arg(secured.server.address());
        let times = finish(bash, "").check(0, &[]).errors;
        times.split_whitespace().map(|seconds| seconds.parse::<f64>().expect("a time")).sum()
    };
    let own = cpu_seconds(&kvorumctl());
    let other = cpu_seconds(&etcdctl);
    assert!(own < other, "{own} s against {other} s");
}

#[test]
fn refusals_on_the_way_to_users_name_the_next_step() {
    let secured = TlsServer::new();
    for common_name in ["root", "ann"] {
        secured.issue(common_name, CertificateSpec { common_name, ..CertificateSpec::default() });
    }
    for (name, line, next_step) in [
        ("root", "auth enable", "`user add root`"),
        ("root", "user add root --no-password", ""),
        ("root", "user add root --no-password", "`user passwd`"),
        ("root", "user grant-role root none", "`role add`"),
        ("root", "user grant-role none root", "`user add`"),
        ("root", "auth enable", ""),
        ("root", "user delete root", "`auth disable`"),
        ("root", "get a --user root:wrong", "leave out --user"),
        ("root", "get a --user none:wrong", "check the name and password"),
        ("ann", "get a", "logs in as \"ann\". If that user is missing"),
        ("client", "get a", "client.crt has no common name"),
        ("client", "user list", "client.crt has no common name"),
    ] {
        let outcome = secured.run(&format!("{line} --cacert @/ca.crt --cert @/{name}.crt --key @/{name}.key"), &[]);
        let hint = outcome.errors.lines().nth(1).unwrap_or_default();
        assert!(hint.contains(next_step) && (outcome.code == 0) == next_step.is_empty(), "{name}, {line}: {outcome:?}");
    }
}

#[test]
fn the_refusal_of_http_with_a_folder_of_certificates_hides_the_password() {
    let outcome = TestServer::start().run("get a --certs-dir certs --endpoints http://ann:apple@localhost:1");
    assert!(outcome.errors.contains("localhost:1 would bypass") && !outcome.errors.contains("apple"), "{outcome:?}");
}

#[test]
fn metrics_are_read_over_tls() {
    let secured = TlsServer::new();
    let address = secured.server.address();
    let key_events = secured.start("watch --prefix /etcdctl-check-datascale/ --rev 1");
    let check =
        secured.start(&format!("check datascale --endpoints {address} --dial-timeout 60s --command-timeout 60s"));
    // The check reads the metrics before it writes the first key, and again after the interrupt.
    key_events.next_line();
    check.signal(Signal::INT);
    let outcome = check.finish();
    let last = outcome.output.lines().last();
    assert_eq!(outcome.code, 0, "{outcome:?}");
    assert!(last.is_some_and(|line| line.starts_with("PASS: Approximate system memory used : ")), "{outcome:?}");
}

#[test]
fn mirror_to_a_destination_with_tls() {
    let source = TestServer::start();
    let destination = TlsServer::new();
    source.output("put a 1");
    let flags = "--dest-cacert @/ca.crt --dest-cert @/client.crt --dest-key @/client.key";
    let line = format!("make-mirror https://{} {}", destination.server.address(), flags);
    let watch = destination.start("watch a --rev 1");
    let _mirror = source.spawn(&replace_folder(destination.files.path(), &line));
    assert_eq!(watch.next_lines(3), ["PUT", "a", "1"]);
}

#[test]
fn variables_of_a_script_for_etcdctl_stop_no_command_with_its_own_certificates() {
    let secured = TlsServer::new();
    for name in ["CERTS_DIR", "CERTS_USER"] {
        let wrong = format!("ETCDCTL_{name}");
        let variables = [TRUSTED_CLIENT[0], TRUSTED_CLIENT[1], TRUSTED_CLIENT[2], (&wrong, "@/none")];
        let outcome = secured.run("put a 1", &variables);
        assert_eq!(outcome.output, "OK\n");
        assert!(outcome.errors.contains(&format!("{wrong}; did you mean KVORUMCTL_{name}?")), "{outcome:?}");
    }
}

#[test]
fn the_prefix_of_etcdctl_never_leads_to_a_call_without_tls_or_as_another_user() {
    let plain = TestServer::start();
    for (name, flags) in [("CERTS_DIR", ""), ("CERTS_USER", "--certs-dir=certs")] {
        let mut command = plain.command(&["put", "a", "1"]);
        command.args(flags.split_whitespace()).env(format!("ETCDCTL_{name}"), "given");
        let outcome = finish(command, "");
        assert!(
            outcome.code == 128 && outcome.errors.contains(&format!("rename it to KVORUMCTL_{name}")),
            "{outcome:?}"
        );
    }
    assert_eq!(plain.output("get a"), "");
}

#[test]
fn nothing_goes_from_tls_to_an_advertised_url_without_it() {
    let files = Folder::new();
    let authority = Authority::new("authority");
    let ca_file = write(files.path(), "ca.crt", authority.pem());
    let names = &["127.0.0.1"];
    write_pair(files.path(), "server", &authority.issue(CertificateSpec { names, ..CertificateSpec::default() }));
    let plain = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    plain.set_nonblocking(true).expect("the option can be set");
    let advertised = format!("--advertise-client-urls=http://{}", plain.local_addr().expect("an address"));
    let flags = replace_folder(files.path(), "--cert-file=@/server.crt --key-file=@/server.key");
    let member = kvorum_testkit::process::Member::start(
        &kvorum_testkit::tools::kvorum(),
        &[words(&flags), vec![&advertised]].concat(),
    );
    let member = member.expect("it starts");

    for line in ["endpoint health", "endpoint status", "endpoint hashkv", "defrag"] {
        let mut command = command::kvorumctl();
        command.args(words(line)).args(["--cluster", "--endpoints", member.url(), "--cacert"]).arg(&ca_file);
        finish(command, "").check(1, &["advertises no URL with TLS"]);
    }
    kvorum_testkit::wait::run(async {
        let config = kvorum_client::Config::new(member.url()).tls(kvorum_client::Tls::new().ca_file(&ca_file));
        let client = kvorum_client::Client::connect_with(config.expect("valid")).await.expect("a connection");
        client.cluster().sync_endpoints().await.expect("a member list");
        assert_eq!(client.endpoints(), [member.url()]);
        client.maintenance().move_leader(1_u64).await.expect_err("no member has this id");
    });
    assert!(plain.accept().is_err(), "the URL without TLS was called");
}
