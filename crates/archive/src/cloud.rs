//! An archive in S3, Google Cloud Storage or Azure Blob Storage, through the crate `object_store`.
//!
//! In reading order: `address` parses the URL, and `settings` reads variables and files. From these, `s3`, `google` and
//! `azure` configure their provider. `transport` sends requests over the connections of `dial`, `foreign` filters
//! listings, and `error` and `failure` word the errors.
//!
//! This module contacts only the object store and the service that issues the chosen credentials. It follows no
//! redirect, and puts no secret into an error.

mod address;
mod azure;
mod dial;
mod error;
mod failure;
mod foreign;
mod google;
mod s3;
mod settings;
#[cfg(test)]
mod tests;
mod transport;

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::path::Path;
use object_store::{Error, ObjectStore, ObjectStoreExt as _, PutMode};

use crate::access::Access;
use crate::objects::{Creation, ListRequest, Listed, Objects, Page, StoreError};
pub use address::Address;
use address::Provider;
use dial::{Dial, Network};
pub use error::{AddressError, OpenError};
use settings::Settings;

trait Store: ObjectStore + PaginatedListStore {}

impl<T: ObjectStore + PaginatedListStore> Store for T {}

/// The objects below a prefix in a bucket. Does not implement `Debug`, because the types of `object_store` would print
/// their credentials.
pub struct Bucket {
    store: Box<dyn Store>,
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
        let name = Path::parse(name).map_err(|error| StoreError::refused(error.to_string()))?;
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

    fn list<'a>(&'a self, request: ListRequest<'a>) -> BoxFuture<'a, Result<Page, StoreError>> {
        Box::pin(async move {
            let ListRequest { folder, after, token, count_max } = request;
            let prefix = Some(self.path(folder)?).filter(|path| !path.is_root()).map(|path| format!("{path}/"));
            let options = PaginatedListOptions {
                offset: (!after.is_empty() && token.is_none()).then_some(self.path(after)?.to_string()),
                page_token: token.map(str::to_owned),
                max_keys: Some(count_max),
                ..PaginatedListOptions::default()
            };

            let what = if folder.is_empty() { "the archive" } else { folder };
            let answer = self.store.list_paginated(prefix.as_deref(), options).await;
            let answer = answer.map_err(|error| failed("list", what, &error))?;

            let mut objects = Vec::new();
            for object in answer.result.objects {
                let name: Path = object.location.prefix_match(&self.prefix).into_iter().flatten().collect();
                objects.push(Listed { name: name.into(), size_bytes: object.size });
            }
            objects.sort_unstable_by(|a, b| a.name.cmp(&b.name));
            Ok(Page { objects, token: answer.page_token.filter(|token| !token.is_empty()) })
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
    let StoreError { kind, text } = failure::describe(error);
    StoreError { kind, text: format!("cannot {action} {name}: {text}") }
}
