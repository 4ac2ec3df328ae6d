//! All tests from outside, except those of clusters under load (`../load`). They are one program, so that they
//! wait for disks and elections together. `cargo test --workspace mixed::` runs one module.

// The same requests to etcd and to the server under test.
mod auth;
mod bootstrap;
mod boundaries;
mod differential;
mod edges;
mod gateway;
mod hashkv;
mod keepalive;
mod lost_files;
mod metrics;
mod refusals;

// Members of both in one cluster, and data that move between them.
mod corruption;
mod damage;
mod discovery;
mod downgrade;
mod etcd_package;
mod histories;
mod hostile;
mod mixed;
mod recipes;
mod reclaim;
mod repair;
mod revisions;
mod roles;
mod self_check;
mod service_unit;
mod snapshot;
mod tls;

// The machines, certificates and files of etcd's users.
mod certificates;
mod containers;
mod file_systems;
mod machines;
mod memory;
mod networks;
mod settings;

// Real clients.
mod client_overload;
mod console;
mod etcdctl;
mod kvorumctl;
mod real_clients;
mod walks;

// What operators do, and what happens to them.
mod archive;
mod archive_in_s3;
mod book;
mod causes;
mod diagnosis;
mod durability;
mod leadership;
mod lone_member;
mod outages;
mod stalls;
mod tokens;
mod wrong_disks;
