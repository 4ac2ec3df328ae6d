//! Turns a failed request into a message that says why it failed and what to do. A message shows only the status, the
//! error code and the region from the response, because the rest may echo the request with its tokens.

use std::error::Error;

use http::{HeaderMap, StatusCode};
use object_store::client::{HttpError, HttpErrorKind};

use super::dial::Origin;
use crate::objects::{FailureKind, StoreError};

/// An error code or region from a response is shown only if it has at most this many bytes.
const WORD_BYTES_MAX: usize = 64;

/// Wraps a failure for `object_store`, which retries the request a few times unless `kind` is `Refused`.
pub fn failure(kind: FailureKind, text: String) -> HttpError {
    let http_kind = if kind == FailureKind::Refused { HttpErrorKind::Unknown } else { HttpErrorKind::Request };
    HttpError::new(http_kind, StoreError { kind, text })
}

/// Wraps a timeout so that `object_store` does not retry the request, which has already taken long enough.
pub fn timed_out(text: String) -> HttpError {
    HttpError::new(HttpErrorKind::Unknown, StoreError { kind: FailureKind::Unreachable, text })
}

/// Extracts the [`failure`] that an error of `object_store` wraps. Any other error counts as a refusal, with the
/// library's own message.
pub fn describe(error: &object_store::Error) -> StoreError {
    let mut causes = std::iter::successors(Some(error as &dyn Error), |&cause| cause.source());
    let own = causes.find_map(|cause| cause.downcast_ref::<StoreError>());
    own.cloned().unwrap_or_else(|| StoreError::refused(error.to_string()))
}

/// Classifies a response whose status is not a success. Returns `Ok` only if the object store says that the object
/// exists or does not exist; `object_store` then handles the response.
///
/// Left alone, `object_store` would mistake a missing bucket for a missing object. It would also mistake a conflict
/// with a concurrent write, which may yet fail, for an existing object.
pub fn judge(
    origin: &Origin,
    is_store: bool,
    status: StatusCode,
    headers: &HeaderMap,
    body: &[u8],
) -> Result<(), HttpError> {
    let body = String::from_utf8_lossy(body);
    let is_word = |text: &&str| {
        (1..=WORD_BYTES_MAX).contains(&text.len())
            && text.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c))
    };
    let header = |name| headers.get(name).and_then(|value| value.to_str().ok()).filter(is_word);
    let element = |name| Some(body.split_once(name)?.1.split_once('<')?.0).filter(is_word);
    let json: serde_json::Value = serde_json::from_str(&body).unwrap_or_default();
    let code =
        header("x-ms-error-code").or_else(|| element("<Code>")).or_else(|| json["error"].as_str().filter(is_word));
    let region = header("x-amz-bucket-region").or_else(|| element("<Region>"));

    // Choose the advice to append to the message.
    let remedy = match (status.as_u16(), code.unwrap_or_default(), region) {
        (501, ..) if is_store => {
            "; the store must support conditional writes (If-None-Match), which Backblaze B2 and older servers lack: \
             use another one, or a folder"
                .to_owned()
        }
        (408 | 429 | 500.., ..) => String::new(),
        _ if !is_store => {
            "; it issues the credentials: check them, and that this instance or pod has a role".to_owned()
        }
        (404, "NoSuchKey" | "BlobNotFound", _) | (409, "BlobAlreadyExists", _) | (304 | 412, ..) => return Ok(()),
        (404, "NoSuchBucket" | "ContainerNotFound", _) => {
            "; the bucket does not exist: create it, or correct the URL".to_owned()
        }
        (_, "PathStyleDomainForbidden" | "SecondLevelDomainForbidden" | "VirtualHostDomainRequired", _) => {
            "; the server wants the bucket in its host name: add the option addressing=virtual to the URL".to_owned()
        }
        (_, "RequestTimeTooSkewed", _) => "; set the clock of this machine".to_owned(),
        (_, "ExpiredToken", _) => "; the credentials have expired: start again with new ones".to_owned(),
        (300..400, _, Some(region)) | (400, "AuthorizationHeaderMalformed", Some(region)) => {
            format!("; the bucket is in another region: add ?region={region} to the URL")
        }
        (401 | 403, ..) => "; check the credentials, and that they may list, read, write and delete objects".to_owned(),
        (300..400 | 404 | 405, ..) => {
            "; check the endpoint and the region, and for S3 the option addressing".to_owned()
        }
        _ => String::new(),
    };

    let is_busy = matches!(status.as_u16(), 408 | 409 | 429 | 500 | 502..) || code == Some("RequestTimeout");
    let code = code.map(|code| format!(" ({code})")).unwrap_or_default();
    Err(failure(
        if is_busy { FailureKind::Busy } else { FailureKind::Refused },
        format!("{origin} answered {status}{code}{remedy}"),
    ))
}
