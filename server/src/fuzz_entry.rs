//! Exports the parser of gRPC requests to the fuzz targets. Not part of the public API. No logic.

pub use kvorum_front::services::kv::log_entry::wrap;
pub use kvorum_front::transport::Status;
