//! Stores and keys from outside: real sockets on the loopback interface, SeaweedFS, and the program `age`.

#![allow(clippy::unwrap_used)]

#[cfg(feature = "encryption")]
mod encryption;
#[cfg(feature = "cloud")]
mod s3;
#[cfg(feature = "cloud")]
mod tls;

#[cfg(feature = "cloud")]
fn open(url: &str, secret_key: &str) -> std::sync::Arc<dyn kvorum_archive::objects::Objects> {
    use kvorum_archive::location::{Access, Location};
    let variables = [("AWS_ACCESS_KEY_ID", kvorum_testkit::s3::ACCESS_KEY), ("AWS_SECRET_ACCESS_KEY", secret_key)];
    let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    Location::parse(url).unwrap().open(&Access { instance_credentials: false, variables }).unwrap()
}

#[test]
fn a_feature_that_was_not_built_is_named() {
    let bucket = kvorum_archive::location::Location::parse("s3://b");
    assert_eq!(bucket.is_err_and(|error| error.to_string().contains("archive-cloud")), cfg!(not(feature = "cloud")));
    let error = kvorum_archive::encryption::Recipients::load(&["age1"]).unwrap_err();
    assert_eq!(error.0.contains("archive-encryption"), cfg!(not(feature = "encryption")));
}
