//! Exports the parser of gRPC requests to the fuzz targets. Not part of the public API. No logic.

pub use crate::front::services::kv::log_entry::wrap;
pub use crate::front::transport::Status;
