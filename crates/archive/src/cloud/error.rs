//! The errors in a bucket's configuration. No message quotes a value that may be a secret.

use std::io;
use std::path::PathBuf;

/// A setting's value is not valid in a request. Each variant holds the name of the setting, never its value.
#[derive(Clone, Debug, thiserror::Error)]
pub enum InvalidSetting {
    #[error("{0} must be a name of letters, digits, -, . and _")]
    Name(String),
    #[error("{0} must be a URL such as https://HOST:PORT, in ASCII and without a user or a query")]
    Endpoint(String),
    #[error("{0} has a space, a control character or one that is not ASCII; copy it again")]
    Secret(String),
    #[error("{0} must be the path of a URL")]
    UrlPath(&'static str),
    #[error("{0} is not base64; copy it again")]
    Base64(&'static str),
}

/// Why the URL of a bucket is malformed.
#[derive(Debug, thiserror::Error)]
pub enum AddressError {
    #[error(
        "the URL must not hold credentials, which come from variables or files; in a prefix, write %40 for @ and %23 \
         for #"
    )]
    Credentials,
    #[error("{error}, as in {scheme}://BUCKET/PREFIX?endpoint=https://HOST:PORT")]
    Bucket { scheme: String, error: InvalidSetting },
    #[error("a part of the prefix is empty, is . or .., or has a control character")]
    Prefix,
    #[error(
        "option {number} of the URL is unknown; {scheme}:// has {known}, and credentials come from variables or files"
    )]
    UnknownOption { number: usize, scheme: String, known: &'static str },
    #[error("the option {option} of the URL must be {first} or {second}")]
    UnknownValue { option: String, first: &'static str, second: &'static str },
    #[error("the URL has the option {0} twice")]
    RepeatedOption(String),
    #[error(transparent)]
    InvalidOption(#[from] InvalidSetting),
}

/// Why a bucket cannot be opened with the given environment variables and credential files.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error(transparent)]
    Invalid(#[from] InvalidSetting),
    /// The message omits the path, because the variable may hold the credentials themselves by mistake.
    #[error("cannot read the file that {variable} names: {error}")]
    NamedFile { variable: &'static str, error: io::Error },
    #[error("cannot read {path}: {error}")]
    UsualFile { path: PathBuf, error: io::Error },
    #[error("the CA file {path}: {error}")]
    CaFile { path: PathBuf, error: io::Error },
    #[error(
        "no credentials for {provider}: {others}; or allow those of the instance or pod with \
         --archive-instance-credentials"
    )]
    NoCredentials { provider: &'static str, others: String },
    #[error("only one of {0} and {1} is set; set both")]
    HalfOfKey(&'static str, &'static str),
    #[error("{given} needs {needed}")]
    MissingVariable { given: &'static str, needed: &'static str },
    #[error(
        "the profile {0:?} of AWS_PROFILE has no aws_access_key_id; profiles with roles, SSO or programs are not \
         supported, but `aws configure export-credentials --format env` prints their keys"
    )]
    ProfileWithoutKey(String),
    #[error("with addressing=virtual, the endpoint needs a host name, and the bucket a name that can be part of it")]
    NoVirtualHost,
    #[error("no storage account for Azure: add ?account=NAME to the URL, or set AZURE_STORAGE_ACCOUNT")]
    NoAzureAccount,
    #[error("{0} is no JSON file of the type service_account or authorized_user")]
    GoogleFileType(PathBuf),
    #[error("the variable that names the service for credentials has no valid host and port")]
    InvalidIssuer,
    #[error("the credentials for {provider} are unusable: {error}")]
    UnusableCredentials { provider: &'static str, error: object_store::Error },
    // Not `transparent`: the library's message already includes its causes, which would be printed twice.
    #[error("{0}")]
    Library(object_store::Error),
}
