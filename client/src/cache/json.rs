//! Decodes values from JSON. A value is decoded when it is read, so an undecodable value fails only its reader, not the
//! cache.

use std::fmt;

use bytes::Bytes;
use serde::Deserialize;
use serde_json::error::Category;

use crate::error::{Code, Error, ErrorKind};
use crate::response::KeyValue;

/// Decodes values: those of a cache, of its events, and of any other answer.
///
/// ```no_run
/// # async fn example(client: kvorum_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// use kvorum_client::cache::{Cache, JsonExt};
///
/// client.put("ports/a", "[80, 443]").await?;
/// client.put("ports/b", "none").await?;
/// let cache = Cache::of(&client, "ports/").await?;
/// for kv in cache.view()?.iter() {
///     match kv.json::<Vec<u16>>() {
///         Ok(ports) => assert_eq!(ports, [80, 443]),
///         Err(error) => assert_eq!(error.key(), b"ports/b"),
///     }
/// }
/// # Ok(()) }
/// ```
pub trait JsonExt {
    /// The value, decoded from JSON.
    ///
    /// # Errors
    /// Fails if the value is not JSON, or not of this type.
    fn json<'a, T: Deserialize<'a>>(&'a self) -> Result<T, DecodeError>;
}

impl JsonExt for KeyValue {
    fn json<'a, T: Deserialize<'a>>(&'a self) -> Result<T, DecodeError> {
        serde_json::from_slice(&self.value).map_err(|cause| DecodeError {
            key: Bytes::copy_from_slice(&self.key),
            type_name: std::any::type_name::<T>(),
            cause,
        })
    }
}

/// A value that cannot be decoded. Its text names the key and the position, but quotes nothing from the value.
#[derive(thiserror::Error)]
#[error(
    "the value of \"{}\" is not a valid {} value (line {}, column {})",
    .key.escape_ascii(),
    if .cause.classify() == Category::Data { .type_name } else { "JSON" },
    .cause.line(),
    .cause.column()
)]
pub struct DecodeError {
    key: Bytes,
    type_name: &'static str,
    cause: serde_json::Error,
}

impl DecodeError {
    /// The key of the value.
    #[must_use]
    pub fn key(&self) -> &[u8] {
        &self.key
    }

    /// The details, which may quote the value.
    #[must_use]
    pub fn details(&self) -> &serde_json::Error {
        &self.cause
    }
}

impl From<DecodeError> for Error {
    fn from(error: DecodeError) -> Self {
        Self::new(ErrorKind::Decode, Code::DataLoss, error.to_string())
    }
}

impl fmt::Debug for DecodeError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, formatter)
    }
}
