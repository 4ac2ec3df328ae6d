//! What can be wrong with one object.

use std::fmt;

use crate::objects::StoreError;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    Missing,
    Damaged(String),
    /// It is sound, but belongs to another archive, timeline or name.
    Foreign,
    Newer {
        format: u32,
    },
    KeyNeeded,
    /// The cipher's reason.
    WrongKey(String),
    /// The restored keys, leases or users do not have the hash that the object records.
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

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectError {
    pub name: String,
    pub fault: Fault,
}

impl fmt::Display for ObjectError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "object {} ", self.name)?;
        match &self.fault {
            Fault::Missing => write!(formatter, "is missing"),
            Fault::Damaged(reason) => write!(formatter, "is damaged: {}", reason.escape_debug()),
            Fault::Foreign => write!(formatter, "is foreign: it belongs to another archive, timeline or name"),
            Fault::Newer { format } => write!(formatter, "has the newer format {format}: use a later release"),
            Fault::KeyNeeded => write!(formatter, "is encrypted, and no key was given"),
            Fault::WrongKey(reason) => write!(formatter, "{reason}"),
            Fault::Differs(what) => write!(formatter, "records a hash of the {what} that the restored {what} lack"),
        }
    }
}

impl std::error::Error for ObjectError {}

/// Why an object could not be read. Only a fault of the object says something about the archive.
#[derive(Debug)]
pub(crate) enum Unreadable {
    Store(StoreError),
    Object(ObjectError),
}

impl Unreadable {
    /// Passes a failure of the store on with `?`, and keeps a fault of the object.
    pub(crate) fn split<T>(result: Result<T, Self>) -> Result<Result<T, ObjectError>, StoreError> {
        match result {
            Ok(value) => Ok(Ok(value)),
            Err(Self::Object(error)) => Ok(Err(error)),
            Err(Self::Store(error)) => Err(error),
        }
    }
}

impl From<StoreError> for Unreadable {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}

impl From<ObjectError> for Unreadable {
    fn from(error: ObjectError) -> Self {
        Self::Object(error)
    }
}
