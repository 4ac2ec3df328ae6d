//! The client API as JSON, like etcd's gRPC gateway: [`routes`] maps paths to gRPC methods, [`body`] reads the messages
//! of a request, [`reply`] converts a reply to JSON, and [`status`] formats errors. Below them, [`scanner`] splits a
//! body into JSON values, [`request`] converts a value to a protobuf message, and [`response`] converts messages to
//! JSON.
//!
//! The conversions follow the descriptors of the messages; there is no code for a particular message. This crate does
//! no I/O, and no input makes it panic or recurse.

pub mod routes;

pub mod body;
pub mod reply;
pub mod status;

mod request;
mod response;
mod scalars;
mod scanner;

pub use request::JsonError;
pub use response::json_of;
pub use scanner::{SyntaxError, check as check_json};
