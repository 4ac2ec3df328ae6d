//! Parses the location of an archive: the path of a folder, or the URL of a bucket. A valid location holds no secret. A
//! rejected text may hold a secret, so errors never quote the text.

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;

use kvorum_api::framing::percent_decoded;

pub use crate::access::Access;
#[cfg(feature = "cloud")]
use crate::cloud;
use crate::folder::Folder;
use crate::objects::Objects;

const FORMS: &str = "give a folder, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX";

/// A valid location of an archive. Its text is safe to log, and can be parsed again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Location {
    text: String,
    place: Place,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Place {
    Folder(PathBuf),
    #[cfg(feature = "cloud")]
    Bucket(cloud::Address),
}

/// A location is malformed, or its credentials are missing or unusable. The message tells the user what to do.
#[derive(Debug, thiserror::Error)]
pub enum LocationError {
    #[error("the location is empty, or has control characters or spaces at its ends; {FORMS}")]
    Blank,
    #[error("a URL needs :// after its scheme; {FORMS}. A folder with a colon in its name begins with ./")]
    NoSlashes,
    #[error("a file URL has an absolute path and nothing else, as in file:///var/backups/kvorum")]
    FileUrl,
    #[error("{FORMS}; a server's URL is an option: s3://BUCKET?endpoint=https://HOST:PORT")]
    ServerUrl,
    #[error("unknown scheme {0}://; {FORMS}")]
    UnknownScheme(String),
    #[cfg(not(feature = "cloud"))]
    #[error(
        "this program was built without support for {0}://; give a folder, or build it with the feature archive-cloud \
         of kvorum-server"
    )]
    NotBuilt(String),
    #[cfg(feature = "cloud")]
    #[error(transparent)]
    Address(#[from] cloud::AddressError),
    #[cfg(feature = "cloud")]
    #[error(transparent)]
    Open(#[from] cloud::OpenError),
}

impl Location {
    /// Parses a path or URL, without any I/O.
    ///
    /// # Errors
    /// If the text is malformed, holds credentials, or names a bucket in a build without the feature `cloud`.
    pub fn parse(text: &str) -> Result<Self, LocationError> {
        Ok(Self { text: text.to_owned(), place: place(text)? })
    }

    /// The path of the archive's folder, or `None` if the archive is in a bucket.
    #[must_use]
    pub fn folder(&self) -> Option<&Path> {
        match &self.place {
            Place::Folder(path) => Some(path),
            #[cfg(feature = "cloud")]
            Place::Bucket(_) => None,
        }
    }

    /// Returns the object store at this location. For a bucket, this reads the credentials, but opens no socket and
    /// writes nothing. Later calls to a bucket need a Tokio runtime with I/O and timers.
    ///
    /// # Errors
    /// If credentials are missing, or a variable or file is unusable.
    pub fn open(&self, #[allow(unused_variables)] access: &Access) -> Result<Arc<dyn Objects>, LocationError> {
        match &self.place {
            Place::Folder(path) => Ok(Arc::new(Folder::new(path))),
            #[cfg(feature = "cloud")]
            Place::Bucket(address) => Ok(Arc::new(cloud::Bucket::open(address, access)?)),
        }
    }
}

fn place(text: &str) -> Result<Place, LocationError> {
    if text.is_empty() || text.trim() != text || text.contains(char::is_control) {
        return Err(LocationError::Blank);
    }

    // Refuse a scheme without `//`, so that the typo `s3:/bucket` does not become a folder on the member's disk.
    let is_scheme = |(scheme, _): &(&str, _)| scheme.chars().all(|c| c.is_ascii_alphanumeric() || "+-".contains(c));
    let Some((scheme, rest)) = text.split_once(':').filter(is_scheme) else {
        return Ok(Place::Folder(text.into()));
    };
    let Some(rest) = rest.strip_prefix("//") else {
        return Err(LocationError::NoSlashes);
    };

    match scheme.to_ascii_lowercase().as_str() {
        "file" => match rest.strip_prefix("localhost").unwrap_or(rest) {
            path if path.starts_with('/') && !path.contains(['?', '#']) => {
                Ok(Place::Folder(percent_decoded(path.as_bytes()).into()))
            }
            _ => Err(LocationError::FileUrl),
        },
        #[cfg(feature = "cloud")]
        scheme @ ("s3" | "gs" | "az") => Ok(Place::Bucket(cloud::Address::parse(scheme, rest)?)),
        #[cfg(not(feature = "cloud"))]
        scheme @ ("s3" | "gs" | "az") => Err(LocationError::NotBuilt(scheme.to_owned())),
        "http" | "https" => Err(LocationError::ServerUrl),
        other => Err(LocationError::UnknownScheme(other.to_owned())),
    }
}

impl FromStr for Location {
    type Err = LocationError;

    fn from_str(text: &str) -> Result<Self, LocationError> {
        Self::parse(text)
    }
}

impl fmt::Display for Location {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folders_are_paths_or_file_urls() {
        for (text, path) in [
            ("/var/a b:c%20", "/var/a b:c%20"),
            ("backups", "backups"),
            ("./s3:x", "./s3:x"),
            ("file:///var/a%20b", "/var/a b"),
            ("FILE://localhost/var", "/var"),
        ] {
            let location = Location::parse(text).expect(text);
            assert_eq!((location.folder(), location.to_string()), (Some(Path::new(path)), text.to_owned()));
        }
    }

    #[test]
    fn a_mistyped_url_is_no_folder_and_is_not_repeated() {
        for (text, expected) in [
            ("", "is empty"),
            (" s3://SECRET", "spaces at its ends"),
            ("s3:/SECRET", "needs ://"),
            ("://SECRET", "unknown scheme"),
            ("gcs://SECRET", "unknown scheme gcs://; give a folder, s3://"),
            ("https://host/bucket?sig=SECRET", "?endpoint="),
            ("file://SECRET/var", "an absolute path"),
        ] {
            let error = Location::parse(text).expect_err(text).to_string();
            assert!(error.contains(expected) && !error.contains("SECRET"), "{text}: {error}");
        }
    }

    #[test]
    fn variables_are_not_printed() {
        let access = Access { instance_credentials: false, variables: [("A".to_owned(), "SECRET".to_owned())].into() };
        assert_eq!(format!("{access:?}"), "Access { instance_credentials: false, .. }");
    }
}
