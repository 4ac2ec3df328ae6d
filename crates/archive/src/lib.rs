//! Continuous backup: what entries changed, as a chain of objects in a folder or a bucket.

pub mod objects;
