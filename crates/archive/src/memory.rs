//! Objects in memory, for tests and simulations.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;

use crate::objects::{Creation, ListRequest, Listed, Objects, Page, StoreError};

#[derive(Debug, Default)]
pub struct MemoryObjects(Mutex<BTreeMap<String, Bytes>>);

impl MemoryObjects {
    pub fn new(contents: BTreeMap<String, Bytes>) -> Self {
        Self(Mutex::new(contents))
    }

    pub fn contents(&self) -> BTreeMap<String, Bytes> {
        self.0.lock().clone()
    }
}

impl Objects for MemoryObjects {
    fn create<'a>(&'a self, name: &'a str, content: Bytes) -> BoxFuture<'a, Result<Creation, StoreError>> {
        Box::pin(async move {
            match self.0.lock().entry(name.to_owned()) {
                Entry::Occupied(_) => Ok(Creation::Exists),
                Entry::Vacant(vacant) => {
                    vacant.insert(content);
                    Ok(Creation::Created)
                }
            }
        })
    }

    fn read<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<Bytes>, StoreError>> {
        Box::pin(async move { Ok(self.0.lock().get(name).cloned()) })
    }

    fn list<'a>(&'a self, request: ListRequest<'a>) -> BoxFuture<'a, Result<Page, StoreError>> {
        Box::pin(async move {
            let ListRequest { folder, after, token, count_max } = request;
            let prefix = if folder.is_empty() { String::new() } else { format!("{folder}/") };
            let objects = self.0.lock();
            let below =
                objects.iter().filter(|(name, _)| name.starts_with(&prefix) && ***name > *token.unwrap_or(after));
            let listed = below.map(|(name, content)| Listed { name: name.clone(), size_bytes: content.len() as u64 });
            Ok(Page::ending_with_name(listed.take(count_max).collect(), count_max))
        })
    }

    fn remove<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), StoreError>> {
        Box::pin(async move {
            self.0.lock().remove(name);
            Ok(())
        })
    }
}
