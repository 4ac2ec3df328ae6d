//! Tests of the two halves of a member, driven step by step.

mod cluster;
mod databases;
mod leases;
mod membership;
mod proposals;
mod reads;
mod slow_store;
mod support;
