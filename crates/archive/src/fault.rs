//! What can be wrong with one object.

use crate::objects::StoreError;

/// What is wrong with an object. Each message is worded to follow the object's name: "object NAME is missing".
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    #[error("is missing")]
    Missing,
    #[error("is damaged: {}", .0.escape_debug())]
    Damaged(String),
    /// The object's checksum is right, but the object belongs to another archive, timeline or name.
    #[error("is foreign: it belongs to another archive, timeline or name")]
    Foreign,
    #[error("has the newer format {format}: use a later release")]
    Newer { format: u32 },
    #[error("is encrypted, and no key was given")]
    KeyNeeded,
    /// Decryption failed. The text is the cipher's reason.
    #[error("{0}")]
    WrongKey(String),
    /// The restored keys, leases or users do not have the hash that the object records.
    #[error("records a hash of the {0} that the restored {0} lack")]
    Differs(&'static str),
}

impl Fault {
    pub(crate) fn damaged(reason: impl ToString) -> Self {
        Self::Damaged(reason.to_string())
    }

    pub(crate) fn of(self, name: &str) -> ObjectError {
        ObjectError { name: name.to_owned(), fault: self }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("object {name} {fault}")]
pub struct ObjectError {
    pub name: String,
    pub fault: Fault,
}

/// Why an object could not be read. `Object` means that the archive is damaged; `Store` is a failed request, and says
/// nothing about the archive.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unreadable {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Object(#[from] ObjectError),
}

impl Unreadable {
    /// Separates the two kinds of failure. A failed request becomes the outer error, which the caller passes on with
    /// `?`. A faulty object becomes the inner error, which the caller handles.
    pub(crate) fn split<T>(result: Result<T, Self>) -> Result<Result<T, ObjectError>, StoreError> {
        match result {
            Ok(value) => Ok(Ok(value)),
            Err(Self::Object(error)) => Ok(Err(error)),
            Err(Self::Store(error)) => Err(error),
        }
    }
}
