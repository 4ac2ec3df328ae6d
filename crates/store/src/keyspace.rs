//! The record formats of the backend, one file for each kind of record: key bytes, value bytes, round-trip test. All
//! formats are etcd's.
//!
//! Nothing here decides what is stored, only how it is encoded.

pub mod alarm;
pub mod auth;
pub mod cluster;
pub mod key_value;
pub mod lease;
pub mod members;
pub mod membership_v2;
pub mod meta;

/// JSON as Go's `encoding/json` writes it.
pub(crate) fn go_json(value: &impl serde::Serialize) -> String {
    kvorum_base::golang::json::escape_markup(&serde_json::to_string(value).expect("plain fields always serialize"))
}
