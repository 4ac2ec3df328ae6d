//! How the bytes of a call come and go. Nothing here knows the member's state or a service.
//!
//! - [`port`] is what is known about a connection before its first byte; [`browser_access`] decides which web pages may
//!   make requests.
//! - [`grpc`] reads the messages of a [`call`] and sends its responses: over HTTP/2, or over a [`reply_channel`] if the
//!   member calls its own services. [`call_record`] and [`stream_meter`] collect what the log and the metrics learn of it.
//! - [`socket`] gathers writes into few system calls. [`payload`] and [`buffered_bytes`] limit how much memory a slow
//!   client can use, [`inflate_turns`] how much time its compressed requests take.

pub mod browser_access;
pub mod buffered_bytes;
pub mod call;
pub mod call_record;
pub mod grpc;
pub mod inflate_turns;
pub mod payload;
pub mod port;
pub mod reply_channel;
pub mod socket;
pub mod stream_meter;
