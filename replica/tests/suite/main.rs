//! Tests of the two halves of a member, driven step by step.

mod databases;
mod slow_store;
mod support;
