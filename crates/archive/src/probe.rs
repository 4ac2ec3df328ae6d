//! Checks that an object store refuses to overwrite an object. Some servers ignore the create-if-absent condition, and
//! two writers would then replace each other's segments.

use bytes::Bytes;

use crate::objects::{Creation, Objects, StoreError};

const NAME: &str = "probe";

/// Creates the same small object up to twice, and fails unless the store answers that the object exists. The object is
/// never removed, so that members that probe at the same time do not disturb each other.
pub async fn probe(objects: &dyn Objects) -> Result<(), StoreError> {
    let content = Bytes::from_static(b"Kvorum checks with this object that the store overwrites nothing.\n");
    for _ in 0..2 {
        if objects.create(NAME, content.clone()).await? == Creation::Exists {
            return Ok(());
        }
    }
    let reason = "the store overwrote an object that it was asked to create only if absent; use a store that supports \
                  conditional writes";
    Err(StoreError::refused(reason))
}
