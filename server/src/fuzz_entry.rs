//! Exports the parsers of untrusted bytes to the fuzz targets. Not part of the public API: anything here may change in
//! any version. No logic.

/// gRPC requests from clients.
pub mod requests {
    pub use crate::front::grpc::Status;
    pub use crate::front::services::kv::wrap;
    pub use kvorum_net::grpc::{MessageFrames, parse_timeout};
}

/// Tokens, and the keys that sign them.
pub mod tokens {
    pub use crate::member::authentication::jwt::Jwt;
    pub use crate::member::authentication::tokens::SimpleTokens;
}

/// Configuration files.
pub mod configuration {
    pub use crate::start::config::parse_text;
}

/// The start of a client connection.
pub mod headers {
    pub use kvorum_net::authority::RepairedReader;
}
