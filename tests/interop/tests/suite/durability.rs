//! Members whose processes are killed, whose machines crash, and whose disks fail: they lose no acknowledged write.

mod crash;
mod disk_faults;
mod forgetting;
mod receive_crash;
mod shrink_crash;
