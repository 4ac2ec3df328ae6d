//! The parts that the calls of one connection thread share.

pub mod ended_call;
pub mod reader_pool;
pub mod reads;
pub mod streams;
pub mod watch_hub;
