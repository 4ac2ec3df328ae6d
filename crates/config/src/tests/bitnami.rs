//! The settings of Bitnami's image, with a temporary folder for the files of the container.

use std::fs;

use super::*;

const OPEN: &str = "ALLOW_NONE_AUTHENTICATION=yes";

/// `variables` has the form `A=1 B=2`.
fn in_image(root: &Path, line: &str, variables: &str) -> Result<Config, String> {
    let mut environment: Vec<_> = variables.split(' ').filter_map(|variable| variable.split_once('=')).collect();
    environment.push(("_KVORUM_IMAGE_ROOT", root.to_str().expect("the path is text")));
    match parse(&words(line), &pairs(&environment)) {
        Ok(Command::Serve { config, notices }) => {
            assert!(!format!("{config:?} {notices:?}").contains("planted"), "{config:?} {notices:?}");
            Ok(*config)
        }
        other => Err(format!("{other:?}")),
    }
}

#[test]
fn the_defaults_apply_only_in_the_image_and_with_its_variables() {
    let folder = tempfile::tempdir().expect("a folder");
    let root = folder.path();
    assert_eq!(in_image(root, "", ""), Ok(Config::default()));
    assert_eq!(in_image(root, "", "ETCD_ROOT_PASSWORD="), Ok(Config::default()));
    assert_eq!(in_image(Path::new(""), "", OPEN), Ok(Config::default()));

    let open = in_image(root, "", OPEN).expect("it is valid");
    assert_eq!(urls::join(&open.listen.listen_client_urls), "http://0.0.0.0:2379");
    assert_eq!(open.files.data_dir, root.join("bitnami/etcd/data"));
    assert!(!open.auth.is_required);

    let line = "--data-dir=own --listen-client-urls=http://127.0.0.1:1";
    let own = in_image(root, line, &format!("{OPEN} ETCD_CFG_NAME=a")).expect("it is valid");
    assert_eq!(urls::join(&own.listen.listen_client_urls), "http://127.0.0.1:1");
    assert_eq!((&*own.files.data_dir, &*own.name), (Path::new("own"), "a"));

    let undecided = in_image(root, "--name=b", "ALLOW_NONE_AUTHENTICATION=no ETCD_CFG_NAME=a").expect("it is valid");
    assert_eq!(
        (undecided.listen.listen_client_urls, &*undecided.name),
        (Config::default().listen.listen_client_urls, "b")
    );
}

#[test]
fn values_come_from_files_and_from_the_keys_of_the_tls_sections() {
    let folder = tempfile::tempdir().expect("a folder");
    let root = folder.path();
    std::fs::write(root.join("yes"), "\u{feff}yes \r\n").expect("a file");
    let variables = format!(
        "ALLOW_NONE_AUTHENTICATION_FILE={0}/yes ETCD_NAME=a ETCD_NAME_FILE={0}/yes \
         ETCD_CFG_CLIENT_AUTO_TLS=true ETCD_LISTEN_CLIENT_URLS=https://0.0.0.0:2379",
        root.display()
    );
    let config = in_image(root, "", &variables).expect("it is valid");
    assert_eq!((&*config.name, config.listen.client_auto_tls), ("yes", true));

    std::fs::write(root.join("empty"), "\n").expect("a file");
    for name in ["missing", "empty"] {
        let outcome = in_image(root, "", &format!("{OPEN} ETCD_CLIENT_CERT_AUTH_FILE={}/{name}", root.display()));
        assert!(outcome.is_err_and(|error| error.contains("ETCD_CLIENT_CERT_AUTH_FILE: cannot read")), "{name}");
    }
}

#[test]
fn a_password_or_the_consent_to_have_none_is_required() {
    let folder = tempfile::tempdir().expect("a folder");
    let auth = |variables: &str| in_image(folder.path(), "", variables).map(|config| config.auth);
    for variables in ["ALLOW_NONE_AUTHENTICATION=no ETCD_ROOT_PASSWORD=", "ALLOW_NONE_AUTHENTICATION=no"] {
        assert!(auth(variables).is_err_and(|error| error.contains("set ETCD_ROOT_PASSWORD")), "{variables}");
    }
    let of_file = auth("ETCD_ROOT_PASSWORD_FILE=/run/root").expect("it is valid");
    assert_eq!((of_file.is_required, of_file.root_password_file), (true, Some("/run/root".into())));

    let both = format!("{OPEN} ETCD_ROOT_PASSWORD=planted");
    let plain = auth(&both).expect("it is valid");
    assert_eq!((plain.is_required, &plain.root_password), (true, &Some(Password("planted".to_owned()))));

    let conf = folder.path().join("opt/bitnami/etcd/conf");
    fs::create_dir_all(&conf).and_then(|()| fs::write(conf.join("etcd.yaml"), "bcrypt-cost: 5")).expect("a file");
    assert_eq!(auth(&both), Ok(AuthConfig { bcrypt_cost: 5, ..plain }));
    let unusable = |further: &str| auth(&format!("ETCD_ROOT_PASSWORD_FILE=/missing {further}"));
    // The server refuses a start without that file.
    assert!(unusable("").is_ok_and(|auth| auth.is_required));
    assert!(unusable("KVORUM_REQUIRE_AUTH=yes").is_err_and(|error| error.contains("invalid value")));
    assert!(unusable("KVORUM_REQUIRE_AUTH=false").is_ok_and(|auth| !auth.is_required));
    fs::write(conf.join("etcd.yaml"), "require-auth: false").expect("a file");
    assert!(auth(&both).is_err_and(|error| error.contains("does not start without")));
}

#[test]
fn no_data_are_left_behind() {
    let folder = tempfile::tempdir().expect("a folder");
    let [given, bitnami] = ["given", "bitnami/etcd/data"].map(|name| folder.path().join(name));
    let chosen = |further: &str| {
        let variables = format!("{OPEN} ETCD_DATA_DIR={} {further}", given.display());
        in_image(folder.path(), "", &variables).map(|config| config.files.data_dir)
    };
    assert_eq!(chosen("").as_ref(), Ok(&given));
    assert!(chosen("ETCD_START_FROM_SNAPSHOT=yes").is_err_and(|error| error.contains("snapshot restore")));

    let beside_flag = in_image(folder.path(), "--data-dir=own", &format!("{OPEN} ETCD_START_FROM_SNAPSHOT=yes"));
    assert!(beside_flag.is_err_and(|error| error.contains("snapshot restore")));

    let file = folder.path().join("etcd.yaml");
    fs::write(&file, format!("data-dir: {}", given.display())).expect("the folder is writable");
    let with_file = format!("ETCD_START_FROM_SNAPSHOT=yes ETCD_CONFIG_FILE={}", file.display());
    assert!(chosen(&with_file).is_err_and(|error| error.contains("snapshot restore")));

    // Not even root can look into a circle of links.
    let volume = folder.path().join("bitnami");
    std::os::unix::fs::symlink("bitnami", &volume).expect("the folder is writable");
    assert_eq!(chosen("").as_ref(), Ok(&bitnami));
    fs::remove_file(volume).expect("the link exists");

    for with_data in [&bitnami, &given] {
        fs::create_dir_all(with_data.join("member")).expect("the folder is writable");
        assert_eq!(chosen("ETCD_START_FROM_SNAPSHOT=yes").as_ref(), Ok(with_data));
    }
    assert_eq!(chosen(&with_file).as_ref(), Ok(&given));
}

#[test]
fn a_volume_that_cannot_be_written_is_not_replaced_by_a_folder_of_the_container() {
    let folder = tempfile::tempdir().expect("a folder");
    let config = in_image(folder.path(), "", &format!("{OPEN} ETCD_DATA_DIR=/dev/null/data")).expect("it is valid");
    assert_eq!(config.files.data_dir, Path::new("/dev/null/data"));
}
