//! Simulated clusters: with fixed seeds, with archives, and with planted bugs.

mod archives;
mod lost_disks;
mod planted;
mod repairs;
mod restores;
mod seeds;
