//! Flags, variables and configuration files as people write them for etcd.
