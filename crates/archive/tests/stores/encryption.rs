use std::fs;
use std::process::Command;

use age::secrecy::ExposeSecret as _;
use kvorum_archive::encryption::{DecryptError, Identities, Recipients};
use kvorum_testkit::Folder;
use kvorum_testkit::tools::{or_skip, program, run};

/// Writes a file with a private key, and returns its path and the public key.
#[expect(deprecated, reason = "age-keygen makes such keys")]
fn key_pair(folder: &Folder, name: &str) -> (String, String) {
    let key = age::x25519::Identity::generate();
    (
        file(folder, name, &format!("# a comment\r\n\r\n{}\r\n", key.to_string().expose_secret())),
        key.to_public().to_string(),
    )
}

fn file(folder: &Folder, name: &str, content: &str) -> String {
    fs::write(folder.file(name), content).unwrap();
    folder.file(name)
}

#[test]
#[ignore = "needs age"]
fn the_standard_tool_and_kvorum_open_each_others_files() {
    let Some((age, keygen)) = or_skip(program("age").and_then(|age| Ok((age, program("age-keygen")?)))) else { return };
    let folder = Folder::new();
    let [key, plain, sealed] = ["key.txt", "plain", "sealed"].map(|name| folder.file(name));
    run(Command::new(&keygen).args(["-o", &key])).unwrap();
    let public = run(Command::new(&keygen).args(["-y", &key])).unwrap();
    let recipients = Recipients::load(&[file(&folder, "public.txt", &public), key_pair(&folder, "other").1]).unwrap();
    // Around the size of age's chunks.
    for length in [0, 1, 65_536, 131_073] {
        let content = "x".repeat(length);
        fs::write(&sealed, recipients.encrypt(content.as_bytes())).unwrap();
        assert!(run(Command::new(&age).args(["-d", "-i", &key, &sealed])).unwrap() == content);
        fs::write(&plain, &content).unwrap();
        run(Command::new(&age).args(["-r", public.trim(), "-o", &sealed, &plain])).unwrap();
        assert!(Identities::load(&[&key]).unwrap().decrypt(&fs::read(&sealed).unwrap()) == Ok(content.into()));
    }
}

#[test]
fn a_wrong_key_and_damage_are_told_apart() {
    let folder = Folder::new();
    let (right, public) = key_pair(&folder, "right");
    let (wrong, _) = key_pair(&folder, "wrong");
    let sealed = Recipients::load(&[public]).unwrap().encrypt(b"value");
    assert_eq!(Identities::default().decrypt(&sealed), Err(DecryptError::NoIdentity));
    let error = Identities::load(&[&wrong]).unwrap().decrypt(&sealed).unwrap_err();
    assert_eq!(error.to_string(), format!("is encrypted for another key than those in {wrong}"));

    let both = Identities::load(&[&wrong, &right]).unwrap();
    assert_eq!(both.decrypt(&sealed), Ok(b"value".to_vec()));
    assert!(!format!("{both:?}").contains("SECRET"));
    let end = sealed.len() - 1;
    let mut changed = sealed.clone();
    changed[end] ^= 1;
    for damaged in [&changed, &sealed[..end], &sealed[..end - 20], &sealed[..30], &[&sealed[..], b"x"].concat(), b""] {
        assert!(matches!(both.decrypt(damaged), Err(DecryptError::Damaged(_))), "{} bytes", damaged.len());
    }
}

#[test]
fn post_quantum_keys_work_but_not_beside_others() {
    let folder = Folder::new();
    let key = age::pq::Identity::generate();
    let public = key.to_public().to_string();
    let identities = Identities::load(&[file(&folder, "key", key.to_string().expose_secret())]).unwrap();
    assert_eq!(identities.decrypt(&Recipients::load(&[&public]).unwrap().encrypt(b"value")), Ok(b"value".to_vec()));
    assert!(Recipients::load(&[public, key_pair(&folder, "other").1]).unwrap_err().0.contains("cannot be mixed"));
}

#[test]
fn a_key_in_the_wrong_place_is_explained_and_not_repeated() {
    let folder = Folder::new();
    let (private_file, public) = key_pair(&folder, "key");
    let private = fs::read_to_string(&private_file).unwrap().lines().last().unwrap().to_owned();
    let recipient = |item: &str| Recipients::load(&[item]).unwrap_err().0;
    let identity = |item: &str| Identities::load(&[item]).unwrap_err().0;
    for (error, expected) in [
        (recipient(&private), "recipient 1 is a private key"),
        (recipient(&private_file), &format!("line 3 of {private_file} is a private key")),
        (recipient(&public[..public.len() - 1]), "recipient 1 is no public key"),
        (recipient("ssh-ed25519 AAAA"), "SSH keys and plugins are not supported"),
        (recipient("age1qqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqq5cu47z"), "belongs to no private key"),
        (recipient(&file(&folder, "empty", "# nothing\n")), "holds no key"),
        (recipient(""), "cannot read the key file"),
        (identity(&private), "instead of the path of its file"),
        (identity(&file(&folder, "public", &public)), "is a public key"),
        (identity(&file(&folder, "cut", &private[..private.len() - 1])), "is no private key"),
        (identity("/dev/zero"), "too long"),
    ] {
        assert!(error.contains(expected) && !error.contains(&private[20..40]), "{error}");
    }
}
