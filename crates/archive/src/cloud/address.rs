//! Parses the URL of a bucket, such as `s3://bucket/prefix?endpoint=https://host:9000&region=eu-west-1`.
//!
//! Every value that becomes part of a request is validated here, because `object_store` panics on a malformed request.

use std::path::PathBuf;

use kvorum_api::framing::percent_decoded;
use object_store::path::Path;
use url::Url;

use super::error::{AddressError, InvalidSetting};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Provider {
    S3,
    Google,
    Azure,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    pub(super) provider: Provider,
    pub(super) bucket: String,
    pub(super) prefix: Path,
    pub(super) endpoint: Option<String>,
    pub(super) ca_file: Option<PathBuf>,
    /// S3 only: the region of the bucket.
    pub(super) region: Option<String>,
    /// S3 only: whether requests name the bucket in the host name (virtual-hosted style) instead of the path.
    pub(super) is_virtual: Option<bool>,
    /// S3 only: whether uploads carry a checksum.
    pub(super) has_checksum: Option<bool>,
    /// Azure only: the storage account.
    pub(super) account: Option<String>,
}

impl Address {
    /// Parses a bucket's URL. `scheme` is `s3`, `gs` or `az`, and `rest` is the text after `://`.
    pub fn parse(scheme: &str, rest: &str) -> Result<Self, AddressError> {
        let (provider, known) = match scheme {
            "s3" => (Provider::S3, "endpoint, ca-file, region, addressing and checksum"),
            "gs" => (Provider::Google, "endpoint and ca-file"),
            _ => (Provider::Azure, "endpoint, ca-file and account"),
        };
        if rest.contains(['@', '#']) {
            return Err(AddressError::Credentials);
        }

        let (path, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
        let bucket =
            name("the bucket", bucket).map_err(|error| AddressError::Bucket { scheme: scheme.to_owned(), error })?;
        let prefix = Path::from_url_path(prefix).map_err(|_| AddressError::Prefix)?;
        let mut address = Self {
            provider,
            bucket,
            prefix,
            endpoint: None,
            ca_file: None,
            region: None,
            is_virtual: None,
            has_checksum: None,
            account: None,
        };

        for (index, option) in query.split('&').filter(|option| !option.is_empty()).enumerate() {
            let (key, value) = option.split_once('=').unwrap_or((option, ""));
            let value = percent_decoded(value.as_bytes());
            let is_repeated = match (key, provider) {
                ("endpoint", _) => address.endpoint.replace(endpoint("the endpoint", &value)?).is_some(),
                ("ca-file", _) => address.ca_file.replace(value.into()).is_some(),
                ("region", Provider::S3) => address.region.replace(name("the region", &value)?).is_some(),
                ("addressing", Provider::S3) => {
                    address.is_virtual.replace(either(key, &value, "virtual", "path")?).is_some()
                }
                ("checksum", Provider::S3) => {
                    address.has_checksum.replace(either(key, &value, "sha256", "none")?).is_some()
                }
                ("account", Provider::Azure) => address.account.replace(name("the account", &value)?).is_some(),
                _ => return Err(AddressError::UnknownOption { number: index + 1, scheme: scheme.to_owned(), known }),
            };
            if is_repeated {
                return Err(AddressError::RepeatedOption(key.to_owned()));
            }
        }

        Ok(address)
    }
}

/// Parses an option with two allowed values: true for `first`, false for `second`, and an error for anything else.
fn either(option: &str, value: &str, first: &'static str, second: &'static str) -> Result<bool, AddressError> {
    if value == first || value == second {
        return Ok(value == first);
    }
    Err(AddressError::UnknownValue { option: option.to_owned(), first, second })
}

/// Checks that `text` is safe to use in a host name and in a path. `what` names the setting in the error.
pub fn name(what: &str, text: &str) -> Result<String, InvalidSetting> {
    let is_valid = text.len() <= 255
        && text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
    if is_valid { Ok(text.to_owned()) } else { Err(InvalidSetting::Name(what.to_owned())) }
}

/// Checks the URL of a server, and returns it normalized and without a trailing slash.
pub fn endpoint(what: &str, text: &str) -> Result<String, InvalidSetting> {
    let is_plain = |url: &Url| {
        matches!(url.scheme(), "http" | "https")
            && (url.username(), url.password(), url.query(), url.fragment()) == ("", None, None, None)
            && url.as_str().parse::<http::Uri>().is_ok()
    };
    match Url::parse(text).ok().filter(is_plain) {
        Some(url) => Ok(url.as_str().trim_end_matches('/').to_owned()),
        None => Err(InvalidSetting::Endpoint(what.to_owned())),
    }
}
