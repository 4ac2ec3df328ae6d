//! Simulated clusters: with fixed seeds, and with planted bugs.

mod planted;
mod seeds;
