//! Archivers beside real stores, on a clock that the tests advance. Every restored state is compared with the one that
//! the store had after the same entry.

mod cluster;
mod store;

mod clocks;
mod damage;
mod format;
mod timelines;
mod troubles;
mod writing;
