use super::*;

fn from(options: &[(&str, &str)]) -> Result<Jwt, String> {
    Jwt::from_options(options, |path| std::fs::read(path)).map_err(|error| error.to_string())
}

/// Keys made with OpenSSL for these tests only.
fn pem(name: &str) -> String {
    format!("{}/tests/keys/{name}.pem", env!("CARGO_MANIFEST_DIR"))
}

/// Each method with the names of its private and public key files.
const PAIRS: [(&str, &str, &str); 12] = [
    ("RS256", "rsa-pkcs1", "rsa-public"),
    ("RS384", "rsa-pkcs8", "rsa-public"),
    ("RS512", "rsa-pkcs8", "rsa-certificate"),
    ("PS256", "rsa-pkcs1", "rsa-public"),
    ("PS384", "rsa-pkcs1", "rsa-public"),
    ("PS512", "rsa-pkcs8", "rsa-public-pkcs1"),
    ("ES256", "p256-sec1", "p256-public"),
    ("ES256", "p256-pkcs8", "p256-public"),
    ("ES384", "p384-sec1", "p384-public"),
    ("ES512", "p521-sec1", "p521-public"),
    ("ES512", "p521-pkcs8", "p521-public"),
    ("EdDSA", "ed25519", "ed25519-public"),
];

#[test]
fn tokens_of_each_method_can_be_verified_with_the_public_key_alone() {
    for (method, private, public) in PAIRS {
        let private = pem(private);
        let public = pem(public);
        let both = [("sign-method", method), ("priv-key", &private[..]), ("pub-key", &public[..]), ("ttl", "1m")];
        let signer = from(&both).unwrap_or_else(|error| panic!("{method}: {error}"));
        let verifier = from(&[both[0], both[2]]).unwrap_or_else(|error| panic!("{method}: {error}"));
        assert_eq!(signer.describe(), verifier.describe());
        let token = signer.sign("alice", 7).expect("a token");
        for jwt in [&signer, &verifier] {
            let claims = jwt.verify(&token).unwrap_or_else(|| panic!("{method}: {token}"));
            assert_eq!((claims.user.as_str(), claims.revision), ("alice", 7), "{method}");
        }
        assert_eq!(verifier.sign("alice", 7), Err(SignError::VerifyOnly));
        assert_eq!(verifier.verify_at(&token, now() + Duration::from_secs(61)), None, "{method}: it has expired");
        // Other claims with the original signature.
        let (signed, signature) = token.rsplit_once('.').expect("three parts");
        let forged = token.replace(signed, &signed.replace(&signed[signed.len() - 8..], "AAAAAAAA"));
        assert_eq!(verifier.verify(&forged), None, "{method}");
        let mut bytes = URL_SAFE_NO_PAD.decode(signature).expect("base64");
        bytes[3] ^= 1;
        assert_eq!(verifier.verify(&format!("{signed}.{}", URL_SAFE_NO_PAD.encode(&bytes))), None, "{method}");
        assert_eq!(verifier.verify(&format!("{signed}.")), None, "{method}");
    }
}

fn hmac_with(secret: &str) -> Jwt {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), secret).expect("the file can be written");
    let path = file.path().to_string_lossy().into_owned();
    from(&[("sign-method", "HS384"), ("priv-key", &path)]).expect("a key")
}

#[test]
fn etcd_3_5_8_claims_must_be_there_and_of_their_kind() {
    let jwt = hmac_with("secret");
    let token = |header: &str, claims: &str| {
        let text = format!("{}.{}", URL_SAFE_NO_PAD.encode(header), URL_SAFE_NO_PAD.encode(claims));
        let signature = jwt.key.sign(text.as_bytes()).expect("signed");
        format!("{text}.{}", URL_SAFE_NO_PAD.encode(signature))
    };
    let header = r#"{"alg":"HS384"}"#;
    let good = r#"{"username":"u","revision":3}"#;
    assert!(jwt.verify(&token(header, good)).is_some_and(|claims| claims.expires.is_none()));
    assert!(jwt.verify(&token(header, r#"{"username":"u","revision":3.0,"exp":99999999999,"nbf":1}"#)).is_some());
    for claims in [
        r#"{"revision":3}"#,
        r#"{"username":"u"}"#,
        r#"{"username":1,"revision":3}"#,
        r#"{"username":"u","revision":"3"}"#,
        r#"{"username":"u","revision":-3}"#,
        r#"{"username":"u","revision":1e300}"#,
        r#"{"username":"u","revision":3,"exp":1}"#,
        r#"{"username":"u","revision":3,"exp":"soon"}"#,
        r#"{"username":"u","revision":3,"nbf":99999999999}"#,
        "[]",
        "",
    ] {
        assert_eq!(jwt.verify(&token(header, claims)), None, "{claims}");
    }
    for header in [r#"{"alg":"none"}"#, r#"{"alg":"HS256"}"#, r#"{"alg":["HS384"]}"#, "{}", ""] {
        assert_eq!(jwt.verify(&token(header, good)), None, "{header}");
    }
    assert_eq!(hmac_with("other").verify(&token(header, good)), None);
    for text in ["", ".", "..", "...", "a.b.c", "a.b", &"x".repeat(1 << 20)] {
        assert_eq!(jwt.verify(text), None);
    }
    let name = "with \" and \\ and \u{e9}";
    let signed = jwt.sign(name, 9).expect("a token");
    assert_eq!(jwt.verify(&signed).expect("a valid token").user, name);
}

/// golang-jwt once split a token at every dot, which used many times the token's length in memory.
#[test]
fn cve_2025_30204_dots() {
    let jwt = hmac_with("secret");
    for dots in [3, 100, 1 << 20] {
        assert_eq!(jwt.verify(&".".repeat(dots)), None);
        assert_eq!(jwt.verify(&"a.".repeat(dots)), None);
    }
}

#[test]
fn unsuitable_keys_are_refused_with_a_reason() {
    let refusal = |method: &str, private: Option<&str>, public: Option<&str>| {
        let private = private.map(pem);
        let public = public.map(pem);
        let mut options = vec![("sign-method", method)];
        options.extend(private.as_deref().map(|path| ("priv-key", path)));
        options.extend(public.as_deref().map(|path| ("pub-key", path)));
        from(&options).err().unwrap_or_default()
    };
    for (method, private, public, text) in [
        ("ES256", Some("p384-sec1"), None, "ES256 needs another kind of key"),
        ("ES256", None, Some("rsa-public"), "ES256 needs another kind of key"),
        ("RS256", Some("ed25519"), None, "RS256 needs another kind of key"),
        ("EdDSA", None, None, "missing key data"),
        ("HS256", None, Some("rsa-public"), "missing key data"),
        ("RS256", Some("rsa-pkcs1"), Some("rsa-public-other"), "don't match"),
        ("ES512", Some("p521-sec1"), Some("p521-public-other"), "don't match"),
        ("PS512", Some("rsa-1024"), None, "priv-key: PS512 cannot sign with this key of 1024 bits"),
        ("RS256", Some("rsa-public"), None, "holds no private key in PEM format, but a public key"),
        ("RS256", None, Some("p256-sec1"), "holds no public key"),
        ("RS256", Some("encrypted"), None, "encrypted"),
        ("RS256", Some("../suite/mod.rs"), None, "No such file"),
    ] {
        let found = refusal(method, private, public);
        assert!(found.contains(text), "{method} {private:?} {public:?}: {found}");
    }
}

#[test]
fn rsa_keys_of_1024_bits_work_as_in_etcd() {
    for method in ["RS256", "RS512", "PS256", "PS384"] {
        let signer = from(&[("sign-method", method), ("priv-key", &pem("rsa-1024"))]).expect("a key");
        let verifier = from(&[("sign-method", method), ("pub-key", &pem("rsa-1024-public"))]).expect("a key");
        assert!(verifier.verify(&signer.sign("alice", 7).expect("a token")).is_some(), "{method}");
    }
}

#[test]
fn key_files_may_be_indented() {
    let indented =
        |path: &str| Ok(format!("\n{}", std::fs::read_to_string(path).expect("a file")).replace('\n', "\n  ").into());
    let options = [("sign-method", "ES256"), ("priv-key", &pem("p256-sec1")), ("pub-key", &pem("p256-public"))];
    assert_eq!(Jwt::from_options(&options, indented).err().map(|error| error.to_string()), None);
}

/// The content of a key file's last block.
fn content(name: &str) -> Vec<u8> {
    kvorum_net::pem::blocks(&std::fs::read(pem(name)).expect("a file")).pop().expect("a block").content
}

fn in_pem(der: &[u8]) -> String {
    let text = base64::engine::general_purpose::STANDARD.encode(der);
    format!("-----BEGIN PRIVATE KEY-----\n{text}\n-----END PRIVATE KEY-----\n")
}

fn der(tag: u8, content: &[u8]) -> Vec<u8> {
    [&[tag, u8::try_from(content.len()).expect("short")], content].concat()
}

/// A key file for an elliptic curve that contains the private number but not the public key.
fn file_without_public_key(number: &[u8], curve: &[u8]) -> tempfile::NamedTempFile {
    let algorithm = [der(0x06, &[0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01]), der(0x06, curve)].concat();
    let key = der(0x30, &[der(0x02, &[1]), der(0x04, number)].concat());
    let info = der(0x30, &[der(0x02, &[0]), der(0x30, &algorithm), der(0x04, &key)].concat());
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), in_pem(&info)).expect("the file can be written");
    file
}

/// Some tools write elliptic-curve keys this way, with or without leading zeros in the number.
#[test]
fn elliptic_curve_keys_may_omit_the_public_key() {
    const P521: &[u8] = &[0x2b, 0x81, 0x04, 0x00, 0x23];
    for (method, private, public, curve) in [
        ("ES256", "p256-sec1", "p256-public", &[0x2a, 0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07][..]),
        ("ES384", "p384-sec1", "p384-public", &[0x2b, 0x81, 0x04, 0x00, 0x22]),
        ("ES512", "p521-sec1", "p521-public", P521),
    ] {
        // After the version come the tag and the length of the number.
        let whole = content(private);
        let start = whole.windows(4).position(|bytes| bytes == [0x02, 1, 1, 0x04]).expect("SEC 1") + 5;
        let number = whole[start..][..usize::from(whole[start - 1])].to_vec();
        let short = number.iter().copied().skip_while(|byte| *byte == 0).collect::<Vec<u8>>();
        for number in [&number[..], &short, &[&[0, 0], &number[..]].concat()] {
            let file = file_without_public_key(number, curve);
            let private = file.path().to_string_lossy();
            let public = pem(public);
            let options = [("sign-method", method), ("priv-key", &private[..]), ("pub-key", &public[..])];
            let signer = from(&options).unwrap_or_else(|error| panic!("{method}: {error}"));
            let token = signer.sign("alice", 7).expect("a token");
            assert!(from(&[options[0], options[2]]).expect("a key").verify(&token).is_some(), "{method}");
        }
    }
    for wrong in [&[][..], &[0; 66], &[0xff; 66], &[1; 67], &[1; 100]] {
        let file = file_without_public_key(wrong, P521);
        let error = from(&[("sign-method", "ES512"), ("priv-key", &file.path().to_string_lossy())]);
        let error = error.err().expect("refused");
        assert!(error.starts_with("priv-key: "), "{wrong:?}: {error}");
    }
}

#[test]
fn damaged_keys_are_refused_and_never_panic() {
    for (name, private, public) in PAIRS {
        let read = |option, der: &[u8]| {
            Jwt::from_options(&[("sign-method", name), (option, "file")], |_| Ok(in_pem(der).into()))
        };
        let private = content(private);
        let public = content(public);
        for length in 0..private.len() {
            assert!(read("priv-key", &private[..length]).is_err());
        }
        for length in 0..public.len().min(400) {
            assert!(read("pub-key", &public[..length]).is_err());
        }
        for position in 0..private.len().min(200) {
            let mut damaged = private.clone();
            damaged[position] ^= 0x41;
            drop(read("priv-key", &damaged));
            let mut damaged = public.clone();
            let position = position % damaged.len();
            damaged[position] ^= 0x41;
            drop(read("pub-key", &damaged));
        }
    }
}

#[test]
fn different_keys_are_described_differently() {
    let secret = |name| from(&[("sign-method", "HS256"), ("priv-key", &pem(name))]).expect("a secret").describe();
    assert_ne!(secret("ed25519"), secret("p256-sec1"));
    let encoded = |name| public_key(&std::fs::read(pem(name)).expect("a file")).expect("a key").encode_public();
    assert!(
        encoded("p256-public").is_some_and(|der| der.len() == 91) && encoded("p256-public") != encoded("p384-public")
    );
}
