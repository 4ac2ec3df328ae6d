//! Tests of Watch against a store that is a simple list: one test for each rule, and all rules at once under seeded
//! random operations.

#![allow(clippy::unwrap_used)]

mod chance;
mod chance_with_store;
mod large;
mod pins;
mod responses;
mod rules;
mod streams;
mod world;
