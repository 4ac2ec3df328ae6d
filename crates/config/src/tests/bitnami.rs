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
    assert_eq!(in_image(Path::new(""), "", OPEN), Ok(Config::default()));

    let open = in_image(root, "", OPEN).expect("it is valid");
    assert_eq!(urls::join(&open.listen.listen_client_urls), "http://0.0.0.0:2379");
    assert_eq!(open.files.data_dir, root.join("bitnami/etcd/data"));
    assert!(!open.auth.is_required);

    let line = "--data-dir=own --listen-client-urls=http://127.0.0.1:1";
    let own = in_image(root, line, &format!("{OPEN} ETCD_CFG_NAME=a")).expect("it is valid");
    assert_eq!(urls::join(&own.listen.listen_client_urls), "http://127.0.0.1:1");
    assert_eq!((&*own.files.data_dir, &*own.name), (Path::new("own"), "a"));
}

#[test]
fn a_password_or_the_consent_to_have_none_is_required() {
    let folder = tempfile::tempdir().expect("a folder");
    let auth = |variables: &str| in_image(folder.path(), "", variables).map(|config| config.auth);
    for variables in ["ETCD_ROOT_PASSWORD=", "ALLOW_NONE_AUTHENTICATION=no"] {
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

    for with_data in [&bitnami, &given] {
        fs::create_dir_all(with_data.join("member")).expect("the folder is writable");
        assert_eq!(chosen("ETCD_START_FROM_SNAPSHOT=yes").as_ref(), Ok(with_data));
    }
}
