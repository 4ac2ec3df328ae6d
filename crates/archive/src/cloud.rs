//! An archive in S3, Google Cloud Storage or Azure Blob Storage, through the crate `object_store`.
//!
//! In reading order: the URL (`address`), variables and files (`settings`), what each provider makes of them (`s3`,
//! `google`, `azure`), requests (`transport`) over connections (`dial`), and the texts of failures (`error`, `failure`).
//!
//! It contacts only the store and the service that its chosen credentials need, follows no redirect, and puts no secret
//! into an error.

mod address;
mod azure;
mod dial;
mod error;
mod failure;
mod google;
mod s3;
mod settings;
#[cfg(test)]
mod tests;
mod transport;

use std::sync::Arc;

use bytes::Bytes;
use futures_util::TryStreamExt as _;
use futures_util::future::BoxFuture;
use object_store::path::Path;
use object_store::{Error, ObjectStore, ObjectStoreExt as _, PutMode};

use crate::access::Access;
use crate::objects::{Creation, Listed, Objects, StoreError};
pub use address::Address;
use address::Provider;
use dial::{Dial, Network};
pub use error::{AddressError, OpenError};
use settings::Settings;

/// Most names in one list. That is over three months of segments that were never merged.
const LISTED_MAX: usize = 10_000_000;

/// The objects below a prefix. Not `Debug`: the library's types would print their credentials.
pub struct Bucket {
    store: Box<dyn ObjectStore>,
    prefix: Path,
}

impl Bucket {
    pub fn open(address: &Address, access: &Access) -> Result<Self, OpenError> {
        Self::open_with(address, access, Arc::new(Network))
    }

    fn open_with(address: &Address, access: &Access, dial: Arc<dyn Dial>) -> Result<Self, OpenError> {
        let settings = Settings { address, access, dial };
        let store = match address.provider {
            Provider::S3 => s3::open(&settings)?,
            Provider::Google => google::open(&settings)?,
            Provider::Azure => azure::open(&settings)?,
        };
        Ok(Self { store, prefix: address.prefix.clone() })
    }

    fn path(&self, name: &str) -> Result<Path, StoreError> {
        let name = Path::parse(name).map_err(|error| StoreError(error.to_string()))?;
        Ok(self.prefix.parts().chain(name.parts()).collect())
    }
}

impl Objects for Bucket {
    fn create<'a>(&'a self, name: &'a str, content: Bytes) -> BoxFuture<'a, Result<Creation, StoreError>> {
        Box::pin(async move {
            match self.store.put_opts(&self.path(name)?, content.into(), PutMode::Create.into()).await {
                Ok(_) => Ok(Creation::Created),
                Err(Error::AlreadyExists { .. } | Error::Precondition { .. }) => Ok(Creation::Exists),
                Err(error) => Err(failed("create", name, &error)),
            }
        })
    }

    fn read<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<Bytes>, StoreError>> {
        Box::pin(async move {
            let path = self.path(name)?;
            match async { self.store.get(&path).await?.bytes().await }.await {
                Ok(content) => Ok(Some(content)),
                Err(Error::NotFound { .. }) => Ok(None),
                Err(error) => Err(failed("read", name, &error)),
            }
        })
    }

    fn list<'a>(&'a self, folder: &'a str) -> BoxFuture<'a, Result<Vec<Listed>, StoreError>> {
        Box::pin(async move {
            let what = if folder.is_empty() { "the archive" } else { folder };
            let mut objects = self.store.list(Some(&self.path(folder)?));
            let mut listed = Vec::new();
            while let Some(object) = objects.try_next().await.map_err(|error| failed("list", what, &error))? {
                if listed.len() == LISTED_MAX {
                    return Err(StoreError(format!("cannot list {what}: it has more than {LISTED_MAX} objects")));
                }
                let name: Path = object.location.prefix_match(&self.prefix).into_iter().flatten().collect();
                // A provider's web page makes an empty object with the name of a new folder.
                if name.as_ref() != folder.trim_end_matches('/') && !name.as_ref().is_empty() {
                    listed.push(Listed { name: name.into(), size_bytes: object.size });
                }
            }
            listed.sort_unstable_by(|a, b| a.name.cmp(&b.name));
            Ok(listed)
        })
    }

    fn remove<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), StoreError>> {
        Box::pin(async move {
            match self.store.delete(&self.path(name)?).await {
                Ok(()) | Err(Error::NotFound { .. }) => Ok(()),
                Err(error) => Err(failed("remove", name, &error)),
            }
        })
    }
}

fn failed(action: &str, name: &str, error: &Error) -> StoreError {
    StoreError(format!("cannot {action} {name}: {}", failure::describe(error)))
}
