//! Tests of the server from outside: real clients, a real etcd, and comparisons of their responses. Nothing here may
//! use the internals of the server under test: it is a process with a port.
//!
//! Members, programs and certificates come from `testkit`, which lists the variables that select programs. The tests
//! here also read these variables:
//!
//! | variable | meaning | default |
//! |---|---|---|
//! | `KVORUM_DIFF_SEED` | seed of the requests and of the first hashed history | fixed |
//! | `KVORUM_DIFF_REQUESTS` | number of requests | 10,000 |
//! | `KVORUM_DIFF_LEFT`, `KVORUM_DIFF_RIGHT` | path of a program, or URL of a member with an empty store | etcd, server under test |
//! | `KVORUM_DIFF_ROUNDS` | rounds of large requests, paused clients, compactions and kills | 3 |
//! | `KVORUM_TOKEN_ROUNDS`, `KVORUM_TOKEN_SEED` | how often a member with tokens has trouble, and the first seed | 15, 1 |
//! | `KVORUM_HASH_HISTORIES` | number of hashed histories | 20 |
//! | `KVORUM_CRASH_ROUNDS`, `KVORUM_CRASH_SEED` | how often the server is killed, and the seed | 50, 1 |
//! | `KVORUM_MIXED_OPERATIONS`, `KVORUM_MIXED_SEED` | number of operations on a mixed cluster, and the seed | 1,500, 1 |
//! | `KVORUM_FULL_SPEED_SECONDS`, `KVORUM_FULL_SPEED_SEED` | how long a mixed cluster runs at full speed, and the seed of its leader changes | two rounds, 1 |
//! | `KVORUM_FORGET_ROUNDS`, `KVORUM_FORGET_SEED` | how often the disk loses unsynced writes, and the seed | 50, 1 |
//! | `KVORUM_ARCHIVE_ROUNDS`, `KVORUM_ARCHIVE_SEED` | how often a cluster is destroyed and restored from its archive, and the first seed | 4, 1 |
//! | `KVORUM_CAUSE_REPEATS` | how often each cause is planted that `kvorumctl why` must name | 1 |
//! | `KVORUM_FAULT_SECONDS`, `KVORUM_FAULT_SEED` | how long faults are injected into clusters, and the seed | by profile |
//!
//! A failing test prints its seed and keeps the folders and logs of its members.
//!
//! Modules in reading order: [`raw`] sends gRPC calls, [`call`] defines requests and replies, [`random`] and
//! [`generate`] generate them, [`compare`] compares a pair of replies, [`watching`] follows watch streams, [`pair`]
//! sends one request to two servers, [`differ`] drives them in lockstep, [`history`] computes the hash of a history,
//! [`workload`] records and checks what the clients of all following workloads see, [`crash`] writes until the server
//! is killed and checks its data afterwards, [`disk`] also loses unsynced writes, [`machine`] combines the two,
//! [`load`] keeps clusters busy, [`full_speed`] changes leaders
//! under maximum load, [`faults`] injects faults into whole clusters, [`damage_trial`] damages one member's files,
//! [`migration`] moves a cluster from etcd to Kvorum and back, an [`operator`] types the commands of some [`programs`],
//! [`year`] operates a cluster from its first start to the loss of its quorum, [`availability`] compares what events
//! cost clients, [`transcript`] compares the output of two command line tools, [`hostile`] generates messages that no
//! normal client would send.

pub mod availability;
pub mod call;
pub mod compare;
pub mod crash;
pub mod damage_trial;
pub mod differ;
pub mod disk;
pub mod faults;
pub mod full_speed;
pub mod generate;
pub mod history;
pub mod hostile;
pub mod load;
pub mod machine;
pub mod migration;
pub mod operator;
pub mod pair;
pub mod programs;
pub mod random;
pub mod raw;
pub mod releases;
pub mod transcript;
pub mod watching;
pub mod workload;
pub mod year;

/// The programs in `tests/promises` use it under this name.
pub use kvorum_testkit::http;
