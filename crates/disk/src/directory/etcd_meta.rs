//! Reads the bucket `meta` of etcd's database.

use kvorum_api::LogIndex;
use kvorum_store::keyspace::meta;

use super::DirectoryError;
use crate::bolt::BoltFile;

pub(super) fn consistent_index(file: &BoltFile) -> Result<LogIndex, DirectoryError> {
    let Some(value) = meta_value(file, meta::CONSISTENT_INDEX)? else { return Ok(LogIndex(0)) };
    meta::parse_number(&value)
        .map(LogIndex)
        .map_err(|reason| DirectoryError::refused(file.path(), format!("consistent_index: {reason}")))
}

pub(super) fn meta_value(file: &BoltFile, key: &[u8]) -> Result<Option<Vec<u8>>, DirectoryError> {
    let Some(bucket) = file.bucket(b"meta")? else {
        let reason = "it has no bucket \"meta\", so it is not a database of etcd. Nothing was changed";
        return Err(DirectoryError::refused(file.path(), reason));
    };
    let mut cursor = file.cursor(&bucket);
    if !cursor.seek(key)? {
        return Ok(None);
    }
    Ok(cursor.entry()?.filter(|entry| entry.key == key).map(|entry| entry.value.to_vec()))
}
