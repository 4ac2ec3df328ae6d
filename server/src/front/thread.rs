//! The parts that the calls of one connection thread share.

pub mod ended_call;
