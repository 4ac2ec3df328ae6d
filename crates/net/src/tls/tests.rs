//! Handshakes between [`IncomingTls`] and [`OutgoingTls`], without HTTP: who is rejected, when files are reloaded, and
//! when a handshake times out. `server/tests/suite/tls.rs` tests each flag on the ports of a whole member.

use std::sync::Arc;

use kvorum_testkit::Folder;
use kvorum_testkit::certificates::{Authority, CertificateSpec, Issued, write, write_pair};
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpStream};

use super::*;

const CHECKS: Checks = Checks { endpoint: "peer", addresses: true, protocols: &[] };

/// A certificate authority, and a folder with the files of a member whose certificate it issued.
struct TestPki {
    folder: Folder,
    authority: Authority,
}

impl TestPki {
    fn new() -> Self {
        let pki = Self { folder: Folder::new(), authority: Authority::new("authority") };
        write(pki.folder.path(), "ca.crt", pki.authority.pem());
        pki.install("member", &pki.issue("member", &["127.0.0.1"]));
        pki
    }

    fn issue(&self, common_name: &'static str, names: &'static [&'static str]) -> Issued {
        self.authority.issue(CertificateSpec { common_name, names, ..CertificateSpec::default() })
    }

    fn install(&self, name: &str, issued: &Issued) {
        write_pair(self.folder.path(), name, issued);
    }

    fn options(&self) -> TlsOptions {
        let file = |name: &str| Some(self.folder.path().join(name));
        TlsOptions {
            cert_file: file("member.crt"),
            key_file: file("member.key"),
            trusted_ca_file: file("ca.crt"),
            ..TlsOptions::default()
        }
    }

    fn file(&self, name: &str) -> Option<std::path::PathBuf> {
        Some(self.folder.path().join(name))
    }
}

/// Performs a handshake. Returns the common name in the certificate that the listening side received, or `None` if
/// either side rejected the connection.
async fn handshake(incoming: &IncomingTls, outgoing: &OutgoingTls) -> Option<String> {
    handshake_with_host(incoming, outgoing, "127.0.0.1").await
}

async fn handshake_with_host(incoming: &IncomingTls, outgoing: &OutgoingTls, host: &str) -> Option<String> {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a socket");
    let socket = TcpStream::connect(listener.local_addr().expect("an address")).await.expect("connected");
    let (accepted, connected) = tokio::join!(
        async { incoming.accept(listener.accept().await.expect("accepted").0).await },
        outgoing.connect(socket, host)
    );
    let name = accepted?.certificate.map_or_else(String::new, |certificate| certificate.common_name);
    connected.is_ok().then_some(name)
}

fn outgoing(options: TlsOptions) -> OutgoingTls {
    OutgoingTls::new(options).expect("usable TLS files")
}

#[tokio::test]
async fn members_accept_only_certificates_of_their_authority() {
    let pki = TestPki::new();
    let foreign = TestPki::new();
    let incoming = IncomingTls::new(pki.options(), CHECKS).expect("usable TLS files");
    assert_eq!(handshake(&incoming, &outgoing(pki.options())).await.as_deref(), Some("member"));
    assert_eq!(handshake(&incoming, &outgoing(foreign.options())).await, None);
    // The server's certificate is not valid for this host.
    assert_eq!(handshake_with_host(&incoming, &outgoing(pki.options()), "localhost").await, None);
    // With this option it need not be.
    let domain = TlsOptions { domain: Some("127.0.0.1".to_owned()), ..pki.options() };
    assert!(handshake_with_host(&incoming, &outgoing(domain), "localhost").await.is_some());
    let wrong = TlsOptions { domain: Some("elsewhere.example".to_owned()), ..pki.options() };
    assert!(handshake_with_host(&incoming, &outgoing(wrong), "localhost").await.is_none());
    // No client certificate.
    let nobody = TlsOptions { trusted_ca_file: pki.file("ca.crt"), ..TlsOptions::default() };
    assert_eq!(handshake(&incoming, &outgoing(nobody)).await, None);
}

#[tokio::test]
async fn ml_dsa_works_for_keys_and_authorities_but_not_in_tls_1_2() {
    use rcgen::{PKCS_ECDSA_P256_SHA256, PKCS_ML_DSA_44, PKCS_ML_DSA_65, PKCS_ML_DSA_87};

    let pki_with = |signer, curve| {
        let pki = TestPki { folder: Folder::new(), authority: Authority::with_algorithm("authority", signer) };
        write(pki.folder.path(), "ca.crt", pki.authority.pem());
        let spec = CertificateSpec { common_name: "member", names: &["127.0.0.1"], curve, ..Default::default() };
        pki.install("member", &pki.authority.issue(spec));
        pki
    };
    for (signer, key) in [
        (&PKCS_ML_DSA_44, &PKCS_ML_DSA_44),
        (&PKCS_ML_DSA_87, &PKCS_ML_DSA_65),
        (&PKCS_ECDSA_P256_SHA256, &PKCS_ML_DSA_87),
        (&PKCS_ML_DSA_65, &PKCS_ECDSA_P256_SHA256),
    ] {
        let pki = pki_with(signer, key);
        let incoming = IncomingTls::new(pki.options(), CHECKS).expect("usable TLS files");
        assert_eq!(handshake(&incoming, &outgoing(pki.options())).await.as_deref(), Some("member"), "{key:?}");

        // Its authority has the same name, and another key.
        let foreign = pki_with(signer, key);
        let forged = TlsOptions { trusted_ca_file: pki.file("ca.crt"), ..foreign.options() };
        assert_eq!(handshake(&incoming, &outgoing(forged)).await, None, "{key:?}");

        let versions = Versions { max: Some(TlsVersion::Tls12), ..Versions::default() };
        let old = handshake(&incoming, &outgoing(TlsOptions { versions, ..pki.options() })).await;
        assert_eq!(old.is_some(), key == &PKCS_ECDSA_P256_SHA256, "{key:?}");
    }
}

#[tokio::test]
async fn the_dialed_member_must_have_an_allowed_name() {
    let pki = TestPki::new();
    let incoming = IncomingTls::new(pki.options(), CHECKS).expect("usable TLS files");
    let connect_with = |change: fn(&mut TlsOptions)| {
        let mut options = pki.options();
        change(&mut options);
        outgoing(options)
    };
    for (change, admitted) in [
        ((|options| options.allowed_cns = vec!["other".to_owned(), "member".to_owned()]) as fn(&mut TlsOptions), true),
        (|options| options.allowed_cns = vec!["other".to_owned()], false),
        (|options| options.allowed_hostnames = vec!["127.0.0.1".to_owned()], true),
        (|options| options.allowed_hostnames = vec!["elsewhere.example".to_owned()], false),
    ] {
        assert_eq!(handshake(&incoming, &connect_with(change)).await.is_some(), admitted);
    }
}

/// The refused member learns the reason in Go's words. With TLS 1.3, that is after its side of the handshake.
#[tokio::test]
async fn a_name_that_is_not_allowed_makes_a_bad_certificate() {
    let pki = TestPki::new();
    let options = TlsOptions { allowed_cns: vec!["other".to_owned()], ..pki.options() };
    let incoming = IncomingTls::new(options, CHECKS).expect("usable TLS files");
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a socket");
    let socket = TcpStream::connect(listener.local_addr().expect("bound")).await.expect("connected");
    let outgoing = outgoing(pki.options());
    let (accepted, connected) = tokio::join!(
        async { incoming.accept(listener.accept().await.expect("accepted").0).await },
        outgoing.connect(socket, "127.0.0.1")
    );
    assert!(accepted.is_none());
    let error = match connected {
        Ok(mut stream) => stream.read_u8().await.expect_err("the connection is refused"),
        Err(error) => error,
    };
    assert_eq!(error.to_string(), "remote error: tls: bad certificate");
}

#[tokio::test]
async fn a_separate_client_certificate_is_presented_if_configured() {
    let pki = TestPki::new();
    let incoming = IncomingTls::new(pki.options(), CHECKS).expect("usable TLS files");
    pki.install("caller", &pki.issue("caller", &[]));
    let options = TlsOptions {
        client_cert_file: pki.file("caller.crt"),
        client_key_file: pki.file("caller.key"),
        ..pki.options()
    };
    assert_eq!(handshake(&incoming, &outgoing(options)).await.as_deref(), Some("caller"));
}

#[tokio::test]
async fn both_sides_reload_changed_files() {
    let pki = TestPki::new();
    let incoming = IncomingTls::new(pki.options(), CHECKS).expect("usable TLS files");
    let outgoing = outgoing(pki.options());
    pki.install("member", &pki.issue("renewed", &["127.0.0.1"]));
    assert_eq!(handshake(&incoming, &outgoing).await.as_deref(), Some("renewed"));
    // If the new key does not match, the previous pair stays.
    write(pki.folder.path(), "member.key", &pki.issue("other", &[]).key);
    assert_eq!(handshake(&incoming, &outgoing).await.as_deref(), Some("renewed"));
    pki.install("member", &pki.issue("third", &["127.0.0.1"]));
    assert_eq!(handshake(&incoming, &outgoing).await.as_deref(), Some("third"));
    // Another authority, on both sides.
    let other = Authority::new("other");
    write(pki.folder.path(), "ca.crt", other.pem());
    assert_eq!(handshake(&incoming, &outgoing).await, None);
    pki.install(
        "member",
        &other.issue(CertificateSpec { common_name: "fourth", names: &["127.0.0.1"], ..CertificateSpec::default() }),
    );
    assert_eq!(handshake(&incoming, &outgoing).await.as_deref(), Some("fourth"));
}

#[tokio::test]
async fn the_last_good_file_stays_on_both_sides() {
    let pki = TestPki::new();
    let first = Authority::new("first").pem().to_owned();
    write(pki.folder.path(), "ca.crt", format!("{first}{}", pki.authority.pem()));
    write(pki.folder.path(), "crl", pki.authority.revoke(&[1]).1);
    let options = TlsOptions { crl_file: pki.file("crl"), ..pki.options() };
    let incoming = IncomingTls::new(options.clone(), CHECKS).expect("usable TLS files");
    let outgoing = outgoing(options);
    for name in ["crl", "ca.crt", "member.crt", "member.key"] {
        let path = pki.folder.path().join(name);
        let whole = std::fs::read(&path).expect("a file");
        std::fs::remove_file(&path).expect("removed");
        assert!(handshake(&incoming, &outgoing).await.is_some(), "{name} is missing");
        for length in [0, 100, whole.len() - 40, whole.len() - 3, (first.len() + 3).min(whole.len())] {
            write(pki.folder.path(), name, &whole[..length]);
            assert!(handshake(&incoming, &outgoing).await.is_some(), "{name} is cut at {length}");
        }
        write(pki.folder.path(), name, whole);
    }
}

#[tokio::test]
async fn a_broken_file_does_not_delay_the_reload_of_others() {
    let pki = TestPki::new();
    let incoming = IncomingTls::new(pki.options(), CHECKS).expect("usable TLS files");
    let outgoing = outgoing(pki.options());
    write(pki.folder.path(), "ca.crt", "");
    pki.install("member", &pki.issue("renewed", &["127.0.0.1", "localhost"]));
    assert_eq!(handshake_with_host(&incoming, &outgoing, "localhost").await.as_deref(), Some("renewed"));

    let unchanged = TestPki::new();
    write(unchanged.folder.path(), "ca.crt", pki.authority.pem());
    let other_incoming = IncomingTls::new(unchanged.options(), CHECKS).expect("usable TLS files");
    let other_outgoing = self::outgoing(unchanged.options());
    write(pki.folder.path(), "member.key", "");
    write(pki.folder.path(), "ca.crt", unchanged.authority.pem());
    assert!(handshake(&incoming, &other_outgoing).await.is_some());
    assert!(handshake(&other_incoming, &outgoing).await.is_some());
}

#[tokio::test]
async fn revocation_ends_open_connections_in_both_directions() {
    use tokio::io::AsyncWriteExt;
    let pki = TestPki::new();
    let issued = pki.issue("member", &["127.0.0.1"]);
    pki.install("member", &issued);
    let list = write(pki.folder.path(), "crl", pki.authority.revoke(&[1]).0);
    let options = TlsOptions { crl_file: Some(list), ..pki.options() };
    let incoming = IncomingTls::new(options.clone(), CHECKS).expect("usable TLS files");
    let outgoing = outgoing(options);
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a socket");
    let socket = TcpStream::connect(listener.local_addr().expect("bound")).await.expect("connected");
    let (accepted, connected) = tokio::join!(
        async { incoming.accept(listener.accept().await.expect("accepted").0).await },
        outgoing.connect(socket, "127.0.0.1")
    );
    let mut streams = [accepted.expect("a handshake").stream, connected.expect("a handshake")];
    for stream in &mut streams {
        stream.write_u8(1).await.expect("not revoked yet");
    }
    write(pki.folder.path(), "crl", pki.authority.revoke(&[issued.serial]).0);
    for stream in &mut streams {
        let write = async || stream.write_u8(1).await.err().ok_or("a byte was sent");
        let refusal = kvorum_testkit::wait::until("the connection ends", write).await;
        assert!(refusal.to_string().starts_with("certificate revoked"), "{refusal}");
        stream.read_u8().await.expect_err("the byte that waits is not read");
    }
}

#[tokio::test]
async fn a_revoked_member_is_not_dialed_even_while_the_list_is_missing() {
    let pki = TestPki::new();
    let issued = pki.issue("member", &["127.0.0.1"]);
    pki.install("member", &issued);
    let list = write(pki.folder.path(), "crl", pki.authority.revoke(&[1]).0);
    let incoming = IncomingTls::new(pki.options(), CHECKS).expect("usable TLS files");
    let outgoing = outgoing(TlsOptions { crl_file: Some(list.clone()), ..pki.options() });
    assert!(handshake(&incoming, &outgoing).await.is_some());
    write(pki.folder.path(), "crl", pki.authority.revoke(&[issued.serial]).0);
    assert_eq!(handshake(&incoming, &outgoing).await, None);
    std::fs::remove_file(list).expect("removed");
    assert_eq!(handshake(&incoming, &outgoing).await, None);
}

/// `openssl req -x509` creates a self-signed CA certificate; many operators use one both as a member's certificate and
/// as the trusted one.
#[tokio::test]
async fn a_certificate_can_be_trusted_directly() {
    let folder = Folder::new();
    let url = kvorum_base::urls::Url::parse("https://127.0.0.1:0").expect("a URL");
    let generated = self_signed(folder.path(), &[url], 1, &TlsOptions::default()).expect("generated");
    let trusting = TlsOptions {
        trusted_ca_file: generated.cert_file.clone(),
        self_signed: false,
        client_cert_file: None,
        client_key_file: None,
        ..generated.clone()
    };
    let incoming = IncomingTls::new(generated.clone(), CHECKS).expect("usable TLS files");
    assert_eq!(handshake(&incoming, &outgoing(trusting.clone())).await.as_deref(), Some(""));
    assert_eq!(handshake_with_host(&incoming, &outgoing(trusting.clone()), "localhost").await, None);
    // The certificate is valid only for servers, so it is rejected as a client certificate.
    let demanding = IncomingTls::new(trusting, CHECKS).expect("usable TLS files");
    assert_eq!(handshake(&demanding, &outgoing(generated)).await, None);
}

#[tokio::test]
async fn members_with_self_signed_certificates_accept_each_other() {
    let first = Folder::new();
    let second = Folder::new();
    let url = [kvorum_base::urls::Url::parse("https://127.0.0.1:0").expect("a URL")];
    let generate = |folder: &Folder| self_signed(folder.path(), &url, 1, &TlsOptions::default()).expect("generated");
    let own = generate(&first);
    let other = generate(&second);
    let incoming = IncomingTls::new(own.clone(), CHECKS).expect("usable TLS files");
    assert_eq!(handshake(&incoming, &outgoing(other)).await.as_deref(), Some(""));
    // The same files are reused after a restart.
    let before = std::fs::read(first.path().join("cert.pem")).expect("there");
    assert_eq!(generate(&first), own);
    assert_eq!(std::fs::read(first.path().join("cert.pem")).expect("there"), before);
    use std::os::unix::fs::PermissionsExt;
    let mode = std::fs::metadata(first.path().join("key.pem")).expect("there").permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    let zero_years = self_signed(first.path(), &url, 0, &TlsOptions::default()).expect_err("no time");
    assert_eq!(zero_years, "selfSignedCertValidity is invalid,it should be greater than 0");
}

#[tokio::test]
async fn a_server_name_with_a_port_is_explained() {
    use tokio::io::AsyncWriteExt;
    let pki = TestPki::new();
    let incoming = IncomingTls::new(pki.options(), CHECKS).expect("usable TLS files");
    // rustls sends only valid names, so the hello is edited.
    let name = "localhost-2379".try_into().expect("a name");
    let mut client = tokio_rustls::rustls::ClientConnection::new(outgoing(pki.options()).config(), name).expect("new");
    let mut hello = Vec::new();
    client.write_tls(&mut hello).expect("a hello");
    let dash = hello.windows(5).position(|bytes| bytes == b"-2379").expect("the name");
    hello[dash] = b':';
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a socket");
    let mut socket = TcpStream::connect(listener.local_addr().expect("bound")).await.expect("connected");
    socket.write_all(&hello).await.expect("sent");
    assert!(incoming.accept(listener.accept().await.expect("accepted").0).await.is_none());
    let (_, reason) = incoming.lifetimes().take_failures();
    assert!(reason.contains("to send a host without port"), "{reason}");
}

/// GHSA-6vch-q96h-7gc3: a client that connects but sends nothing is disconnected after ten seconds.
#[tokio::test(start_paused = true)]
async fn ghsa_6vch_q96h_7gc3_a_silent_handshake_ends() {
    let pki = TestPki::new();
    let incoming = IncomingTls::new(pki.options(), CHECKS).expect("usable TLS files");
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a socket");
    let address = listener.local_addr().expect("an address");
    let silent = TcpStream::connect(address).await.expect("connected");
    let started = tokio::time::Instant::now();
    assert!(incoming.accept(listener.accept().await.expect("accepted").0).await.is_none());
    assert_eq!(started.elapsed().as_secs(), 10);
    // The same applies to an outgoing connection to a member that sends nothing.
    let outgoing = outgoing(pki.options());
    let started = tokio::time::Instant::now();
    let socket = TcpStream::connect(address).await.expect("connected");
    assert!(outgoing.connect(socket, "127.0.0.1").await.is_err());
    assert_eq!(started.elapsed().as_secs(), 10);
    drop(silent);
}

#[test]
fn unusable_files_fail_the_start_and_are_named() {
    let pki = TestPki::new();
    write(pki.folder.path(), "empty.crt", "nothing in PEM");
    let fails = |change: &dyn Fn(&mut TlsOptions)| {
        let mut options = pki.options();
        change(&mut options);
        IncomingTls::new(options, CHECKS)
            .err()
            .expect("refused")
            .to_string()
            .replace(&pki.folder.path().display().to_string(), "")
    };
    assert!(fails(&|options| options.cert_file = pki.file("none.crt")).starts_with("/none.crt: No such file"));
    assert_eq!(
        fails(&|options| options.cert_file = pki.file("empty.crt")),
        "/empty.crt: holds no certificate in PEM format"
    );
    assert_eq!(
        fails(&|options| options.trusted_ca_file = pki.file("empty.crt")),
        "/empty.crt: holds no certificate in PEM format"
    );
    assert_eq!(
        fails(&|options| options.key_file = pki.file("ca.crt")),
        "/ca.crt: holds no private key in PEM format, but a certificate: certificate and key may have been switched"
    );
    assert_eq!(
        fails(&|options| options.key_file = None),
        "KeyFile and CertFile must both be present[key: , cert: /member.crt]"
    );
    pki.install("other", &pki.issue("other", &[]));
    let mismatch = fails(&|options| options.key_file = pki.file("other.key"));
    assert!(mismatch.starts_with("/member.crt and /other.key cannot be used together"), "{mismatch}");
    let alone = fails(&|options| options.client_cert_file = pki.file("other.crt"));
    assert!(alone.starts_with("ClientKeyFile and ClientCertFile must both be present or both absent"), "{alone}");
}

/// Certificates are public, so a handshake must fail if one is shown without its key.
#[tokio::test]
async fn a_certificate_is_refused_without_its_key() {
    use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
    use tokio_rustls::rustls::{ClientConfig, ServerConfig};
    let pki = TestPki::new();
    let load = |issued: &Issued| {
        crate::identity::certified_key(issued.certificate.as_bytes(), issued.key.as_bytes()).expect("a pair")
    };
    let own = load(&pki.issue("own", &["127.0.0.1"]));
    let other = load(&pki.issue("other", &[]));
    let sockets = async || {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a socket");
        let socket = TcpStream::connect(listener.local_addr().expect("bound")).await.expect("connected");
        (listener.accept().await.expect("accepted").0, socket)
    };
    let incoming = IncomingTls::new(pki.options(), CHECKS).expect("usable TLS files");
    for version in [TlsVersion::Tls12, TlsVersion::Tls13] {
        let versions = Versions { min: Some(version), max: Some(version), cipher_suites: Vec::new() };
        for (key, is_accepted) in [(&own.key, true), (&other.key, false)] {
            let shown = Arc::new(SingleCertAndKey::from(CertifiedKey::new(own.cert.clone(), Arc::clone(key))));
            let client =
                ClientConfig::builder_with_provider(versions.provider()).with_protocol_versions(&versions.protocols());
            let client = client
                .expect("supported")
                .dangerous()
                .with_custom_certificate_verifier(Arc::new(crate::trust::AcceptAnyCertificate));
            let client = tokio_rustls::TlsConnector::from(Arc::new(client.with_client_cert_resolver(shown.clone())));
            let (server_end, client_end) = sockets().await;
            let name = "127.0.0.1".try_into().expect("an address");
            let (accepted, _) = tokio::join!(incoming.accept(server_end), client.connect(name, client_end));
            assert_eq!(accepted.is_some(), is_accepted, "a client with {version:?}");

            let server =
                ServerConfig::builder_with_provider(versions.provider()).with_protocol_versions(&versions.protocols());
            let server = server.expect("supported").with_no_client_auth().with_cert_resolver(shown);
            let server = tokio_rustls::TlsAcceptor::from(Arc::new(server));
            for self_signed in [false, true] {
                let outgoing = outgoing(TlsOptions { self_signed, ..pki.options() });
                let (server_end, client_end) = sockets().await;
                let (_, connected) = tokio::join!(server.accept(server_end), outgoing.connect(client_end, "127.0.0.1"));
                assert_eq!(connected.is_ok(), is_accepted, "a server with {version:?}");
            }
        }
    }
}

#[test]
fn the_list_beside_our_authority_applies_under_every_name_of_the_authority() {
    for (authority, expected) in [("kvorum-ca-1234", 1), ("another", 0)] {
        let [folder, elsewhere] = [Folder::new(), Folder::new()];
        let authority = Authority::new(authority);
        write(folder.path(), "ca.crl", authority.revoke(&[1]).1);
        let renamed = write(folder.path(), "ca.pem", authority.pem());
        let copy = write(elsewhere.path(), "copy.pem", authority.pem());
        std::os::unix::fs::symlink(&renamed, elsewhere.join("link.pem")).expect("a link");

        for (file, cert_file) in
            [(renamed, None), (elsewhere.join("link.pem"), None), (copy, Some(folder.join("member-a.crt")))]
        {
            let options = TlsOptions { trusted_ca_file: Some(file), cert_file, ..TlsOptions::default() };
            let lists = revocation::Revocations::of(&options).map(|all| all.serials().expect("usable lists"));
            assert_eq!(lists.iter().flatten().map(|serials| serials.len()).sum::<usize>(), expected, "{options:?}");
        }
    }
}

#[test]
fn an_unusable_list_shuts_out_clients_only_beside_the_ca_crt() {
    let [folder, elsewhere] = [Folder::new(), Folder::new()];
    let authority = Authority::new("kvorum-ca-1234");
    let revoked = |name: &str| {
        let trusted_ca_file = Some(write(folder.path(), name, authority.pem()));
        let options = TlsOptions { trusted_ca_file, cert_file: Some(elsewhere.join("a.crt")), ..TlsOptions::default() };
        let lists = revocation::Revocations::of(&options).expect("lists apply").serials().ok()?;
        Some(lists.iter().map(|serials| serials.len()).sum::<usize>())
    };

    write(elsewhere.path(), "ca.crl", "");
    write(folder.path(), "ca.crl", authority.revoke(&[1]).1);
    assert_eq!(revoked("ca.crt"), Some(1));

    write(folder.path(), "ca.crl", "");
    assert_eq!([revoked("ca.crt"), revoked("ca.pem")], [None, Some(0)]);
}

#[test]
fn a_damaged_revocation_list_is_not_skipped() {
    let pki = TestPki::new();
    let first = pki.authority.revoke(&[1]).1;
    let second = pki.authority.revoke(&[2]).1;
    let serials = |text: String| revocation::RevocationList::new(&write(pki.folder.path(), "crl", text)).serials();
    assert_eq!(serials(format!("Issuer: authority\n{first}{second}")).expect("two lists").len(), 2);
    let error = serials(format!("{first}{}", &second[..100])).expect_err("the second one is cut");
    assert!(error.to_string().ends_with("a certificate revocation list in it is damaged"), "{error}");
}

/// etcd's automatic certificates use P-521.
#[tokio::test]
async fn p521_works_in_both_tls_versions() {
    let pki = TestPki::new();
    pki.install("member", &pki.authority.issue(CertificateSpec { names: &["127.0.0.1"], ..CertificateSpec::p521() }));
    let incoming = IncomingTls::new(pki.options(), CHECKS).expect("usable TLS files");
    for version in [TlsVersion::Tls12, TlsVersion::Tls13] {
        let versions = Versions { min: Some(version), max: Some(version), cipher_suites: Vec::new() };
        let outgoing = outgoing(TlsOptions { versions, ..pki.options() });
        assert!(handshake(&incoming, &outgoing).await.is_some(), "{version:?}");
    }
}

#[tokio::test]
async fn large_transfers_arrive_intact() {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let pki = TestPki::new();
    let incoming = Arc::new(IncomingTls::new(pki.options(), CHECKS).expect("usable TLS files"));
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a socket");
    let socket = TcpStream::connect(listener.local_addr().expect("an address")).await.expect("connected");
    let sent: Vec<u8> = (0..1_000_000_u32).map(|index| (index ^ index >> 8) as u8).collect();
    let expected = sent.clone();
    let serving = tokio::spawn(async move {
        let mut stream =
            incoming.accept(listener.accept().await.expect("accepted").0).await.expect("a handshake").stream;
        let mut received = vec![0; sent.len()];
        stream.read_exact(&mut received).await.expect("received");
        stream.write_all(&received).await.expect("sent");
        stream.flush().await.expect("flushed");
        received
    });
    let outgoing = outgoing(pki.options());
    let (mut reading, mut writing) =
        tokio::io::split(outgoing.connect(socket, "127.0.0.1").await.expect("a handshake"));
    let mut returned = vec![0; expected.len()];
    let (written, read) = tokio::join!(
        async {
            writing.write_all(&expected).await.expect("sent");
            writing.flush().await
        },
        reading.read_exact(&mut returned)
    );
    written.expect("flushed");
    read.expect("received");
    assert!(returned == expected && serving.await.expect("served") == expected);
}

/// Authorities with the same name and other keys are tried before the right one.
#[test]
fn a_hundred_issuers_are_tried() {
    let right = Authority::new("same");
    let other = Authority::new("same");
    let leaf =
        crate::pem::blocks(right.issue(CertificateSpec::default()).certificate.as_bytes()).remove(0).content.into();
    let is_trusted = [99, 100].map(|others| {
        let trusted = crate::trust::Trusted::from_pem((other.pem().repeat(others) + right.pem()).as_bytes());
        let now = tokio_rustls::rustls::pki_types::UnixTime::now();
        trusted.expect("certificates").verify(&leaf, &[], crate::certificate::Purpose::Client, now).is_ok()
    });
    assert_eq!(is_trusted, [true, false]);
}

#[test]
fn rsa_keys_of_a_handshake_have_at_most_8192_bits() {
    let is_accepted = [0, 1].map(|first_byte| {
        // PKCS #1: a modulus of 1,025 bytes, and the exponent 65,537.
        let der = [&[0x30, 0x82, 4, 10, 2, 0x82, 4, 1, first_byte][..], &[0xff; 1024], &[2, 3, 1, 0, 1]].concat();
        crate::keys::Key::decode_public(&der).is_ok_and(|key| crate::keys::check_tls_length(&key).is_ok())
    });
    assert_eq!(is_accepted, [true, false]);
}

#[test]
fn a_port_remembers_the_64_presented_certificates_that_end_first() {
    let pki = TestPki::new();
    let lifetimes = Lifetimes::new(pki.options());
    for client in 1..=65 {
        let common_name = format!("client{client}").leak();
        let issued =
            pki.authority.issue(CertificateSpec { common_name, years: (2000, 2900 - client), ..Default::default() });
        let der = &crate::pem::blocks(issued.certificate.as_bytes())[0].content;
        lifetimes.record_presented(&crate::certificate::Certificate::parse(der).expect("a certificate"), &[]);
        let mut presented = lifetimes.list(0).expect("the files are valid");
        presented.retain(|lifetime| matches!(lifetime.origin, CertificateSource::Presented(_)));
        let has_first = presented.iter().any(|lifetime| lifetime.description.contains("\"client1\""));
        assert_eq!((presented.len() as i32, has_first), (client.min(64), client <= 64));
    }
}
