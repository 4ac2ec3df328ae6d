//! Looks up the headers that are examined for every call.

use http::{HeaderMap, HeaderValue};

/// Like `headers.get(name)`, for a name in lower case. A call has a handful of headers: comparing their names costs
/// less than validating and hashing the wanted one.
#[inline]
pub fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a HeaderValue> {
    headers.get(headers.keys().find(|found| found.as_str() == name)?)
}
