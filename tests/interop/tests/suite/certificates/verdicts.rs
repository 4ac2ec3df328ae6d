//! Compares Kvorum's verdicts with Go's, on the chains and key files that `tests/clients/go/cmd/chains` generates.

use std::process::Command;
use std::sync::OnceLock;

use kvorum_net::certificate::Purpose;
use kvorum_net::identity::{self, certified_key};
use kvorum_net::tls::{Checks, IncomingTls, OutgoingTls, TlsOptions, TlsVersion, Versions};
use kvorum_net::trust::{Trusted, explain};
use kvorum_testkit::certificates::{Authority, CertificateSpec, write, write_pair};
use kvorum_testkit::{Folder, tools};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};

/// Parts of the names of chains that only Go accepts. RFC 5280 forbids each of them.
const REFUSED_HERE_ONLY: [&str; 2] = [
    "any policy mapped",
    // An address with two `@`, below name constraints.
    "leaf has email:a@other.@shop.test",
];

/// The fields of `verdict` in the Go program; absent ones are empty.
struct Case {
    name: String,
    trusted: String,
    chain: String,
    key: String,
    host: String,
    refusal: String,
}

impl Case {
    fn verify(&self) -> Result<(), String> {
        let trusted = Trusted::from_pem(self.trusted.as_bytes()).map_err(|error| error.to_string())?;
        let chain = identity::chain(self.chain.as_bytes()).expect("PEM");
        let chain: Vec<CertificateDer<'_>> = chain.into_iter().map(Into::into).collect();
        let purpose = if self.host.is_empty() { Purpose::Client } else { Purpose::Server };
        let verified = trusted.verify(&chain[0], &chain[1..], purpose, UnixTime::now());
        let fields =
            verified.map_err(|error| explain(&error, purpose, "--cacert").expect("every refusal has a text"))?;
        if self.host.is_empty() || fields.is_for_host(&self.host) { Ok(()) } else { Err("another host".to_owned()) }
    }

    fn difference(&self, ours: &Result<(), String>) -> Option<String> {
        let Case { name, host, refusal, .. } = self;
        (ours.is_ok() != refusal.is_empty()).then(|| format!("{name} [{host}]: Go: {refusal:?}, Kvorum: {ours:?}"))
    }
}

/// `KVORUM_CHAINS_SEED` chooses other random combinations.
fn generate(kind: &str) -> Option<Vec<Case>> {
    let program = tools::or_skip(tools::go_program("chains"))?;
    let seed = format!("-seed={}", tools::number("KVORUM_CHAINS_SEED").unwrap_or(1));
    let lines = tools::run(Command::new(program).args([&seed, kind])).expect("the generator must run");
    let case = |line: &str| {
        let json: serde_json::Value = serde_json::from_str(line).expect("JSON");
        let [name, trusted, chain, key, host, refusal] = ["name", "trusted", "chain", "key", "host", "refusal"]
            .map(|field| json[field].as_str().unwrap_or_default().to_owned());
        Case { name, trusted, chain, key, host, refusal }
    };
    Some(lines.lines().map(case).collect())
}

fn chains() -> Option<&'static [Case]> {
    static CHAINS: OnceLock<Option<Vec<Case>>> = OnceLock::new();
    CHAINS.get_or_init(|| generate("chains")).as_deref()
}

fn assert_none(differences: impl Iterator<Item = String>) {
    let differences: Vec<_> = differences.collect();
    assert!(differences.is_empty(), "{} differences:\n{}", differences.len(), differences.join("\n"));
}

#[test]
fn chains_get_the_verdict_of_go() {
    let Some(cases) = chains() else { return };
    let refused = cases.iter().filter(|case| !case.refusal.is_empty()).count();
    assert!(refused > 1000 && cases.len() - refused > 1000, "{refused} of {} are refused", cases.len());
    assert_none(cases.iter().filter_map(|case| {
        let ours = case.verify();
        let is_known = ours.is_err() && REFUSED_HERE_ONLY.iter().any(|part| case.name.contains(part));
        case.difference(&ours).filter(|_| !is_known)
    }));
}

/// Go overlooks some damage that AWS-LC does not, so only one direction is compared.
#[test]
fn no_damaged_certificate_that_go_refuses_is_accepted() {
    let Some(cases) = generate("damaged") else { return };
    let (refused, accepted): (Vec<_>, Vec<_>) = cases.iter().partition(|case| !case.refusal.is_empty());
    assert!(refused.len() > 1000 && accepted.iter().any(|case| case.verify().is_ok()));
    assert_none(refused.iter().filter_map(|case| case.difference(&case.verify())));
}

/// The certificate and its key are also read from files, and sign the handshake.
#[tokio::test]
async fn unusual_certificates_complete_a_handshake_if_they_do_in_go() {
    let Some(cases) = chains() else { return };
    let folder = Folder::new();
    let authority = Authority::new("usual");
    let names = &["a.shop.test"];
    let usual =
        write_pair(folder.path(), "usual", &authority.issue(CertificateSpec { names, ..CertificateSpec::default() }));
    let usual_authority = write(folder.path(), "usual-ca.crt", authority.pem());
    let mut differences = Vec::new();
    // Handshakes take time, so each change of an extension is tried in one version only.
    for (index, case) in cases.iter().enumerate().filter(|(_, case)| case.name.starts_with("leaf: ")) {
        let versions = [TlsVersion::Tls12, TlsVersion::Tls13];
        let is_about_key = case.name.contains(": key ") || case.name.contains(": version ");
        for version in if is_about_key { &versions[..] } else { &versions[index / 2 % 2..][..1] } {
            let options = |(certificate, key), trusted| TlsOptions {
                cert_file: Some(certificate),
                key_file: Some(key),
                trusted_ca_file: Some(trusted),
                versions: Versions { min: Some(*version), max: Some(*version), cipher_suites: Vec::new() },
                ..TlsOptions::default()
            };
            let files = (write(folder.path(), "case.crt", &case.chain), write(folder.path(), "case.key", &case.key));
            let tested = options(files, usual_authority.clone());
            let other = options(usual.clone(), write(folder.path(), "case-ca.crt", &case.trusted));
            let (server, client) = if case.host.is_empty() { (other, tested) } else { (tested, other) };
            differences.extend(case.difference(&handshake(server, client).await));
        }
    }
    assert_none(differences.into_iter());
}

async fn handshake(server: TlsOptions, client: TlsOptions) -> Result<(), String> {
    let incoming = IncomingTls::new(server, Checks { endpoint: "client", addresses: false, protocols: &[] })
        .map_err(|error| error.to_string())?;
    let outgoing = OutgoingTls::new(client).map_err(|error| error.to_string())?;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a socket");
    let socket = TcpStream::connect(listener.local_addr().expect("bound")).await.expect("connected");
    let (other_end, _) = listener.accept().await.expect("accepted");
    for socket in [&socket, &other_end] {
        socket.set_nodelay(true).expect("connected");
    }
    let (accepted, connected) = tokio::join!(incoming.accept(other_end), outgoing.connect(socket, "a.shop.test"));
    connected.map_err(|error| error.to_string())?;
    accepted.map(drop).ok_or_else(|| "the server refuses".to_owned())
}

#[test]
fn refusals_name_cause_and_remedy() {
    let Some(cases) = chains() else { return };
    for (name, cause, remedy) in [
        ("missing intermediate", "signed by unknown authority", "append any intermediate"),
        ("leaf: signed by a stranger", "signed by unknown authority", "--cacert"),
        ("leaf: expired", "is after 2001-01-01T00:00:00Z", "renew the client's certificate"),
        ("leaf: not yet valid", "is before 2998-01-01T00:00:00Z", "correct the clock"),
        ("root: expired", "has expired", r#"renew the authority's certificate "level 2""#),
        ("leaf: key RSA 768", "too short (768 bits)", "2048"),
        ("root: key RSA 768", r#""level 2": the RSA key is too short (768 bits)"#, "2048"),
        ("leaf: key secp256k1", "unsupported elliptic curve", "P-256"),
        ("leaf: key RSA-PSS", "unsupported key algorithm", "not RSA-PSS"),
        ("leaf: signed with RSA and SHA-1", r#"insecure algorithm "sha1WithRSAEncryption""#, "-sha256"),
        ("leaf: signed with PSS and a long salt", "rsassaPss", "rsa_pss_saltlen:digest"),
        ("leaf: serverAuth", "incompatible key usage", "clientAuth"),
        ("intermediate: serverAuth", r#""level 1" lacks clientAuth"#, "use an authority"),
        ("intermediate: CA:FALSE", "not authorized to sign", r#""level 1" needs basicConstraints with CA:TRUE"#),
        ("root: digitalSignature", r#""level 2" needs"#, "keyCertSign"),
        ("root: path length 0", "too many intermediates", "closer"),
        (
            "root: permits DNS:other.test",
            r#""a.shop.test" in certificate "level 0" is not permitted"#,
            "without that name",
        ),
        ("root: permits dirName:x, critical", "name constraints on other than", "not marked critical"),
        ("leaf: Microsoft template, critical", r#"critical extension "1.3.6.1.4.1.311.21.7""#, "not marked critical"),
        ("intermediate: policy required", "invalid policies", "with that policy"),
        ("leaf: serial negative", "negative serial number", "issued again"),
        ("leaf: subject printable with _", r#""a_b""#, "UTF8String"),
    ] {
        let text = cases.iter().find(|case| case.name == name).expect(name).verify().expect_err(name);
        assert!(text.contains(cause) && text.contains(remedy), "{name}: {text}");
    }
}

#[test]
fn key_files_are_read_as_in_go() {
    let Some(cases) = generate("keys") else { return };
    let read = |case: &Case| {
        certified_key(case.chain.as_bytes(), case.key.as_bytes()).map(drop).map_err(|error| error.to_string())
    };
    assert_none(cases.iter().filter_map(|case| case.difference(&read(case))));
    for (name, text) in [
        ("switched", "may have been switched"),
        ("another key", "private key does not match public key"),
        ("issuer first", "put that one first"),
        ("encrypted", "decrypt it with `openssl pkey"),
        ("key: in base64", "base64 -d"),
        ("certificate: indented", "without indentation"),
        ("certificate: empty", "the file is empty"),
    ] {
        let error = read(cases.iter().find(|case| case.name == name).expect(name)).expect_err(name);
        assert!(error.contains(text), "{name}: {error}");
    }
}
