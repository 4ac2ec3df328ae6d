//! The client against an embedded Kvorum, a real etcd 3.7.5 and an installed etcd (Debian: 3.4), through a proxy that
//! can break connections and drop data. The tests never sleep: they wait for the expected event.

#![allow(clippy::unwrap_used)]

mod auth;
mod basics;
mod cache;
mod cache_faults;
mod clusters;
mod deadlines;
mod diagnostics;
mod doc_examples;
mod exactly_once;
mod faults;
mod faulty;
mod first_steps;
mod helpers;
mod histories;
mod lease;
mod limits;
mod logs;
mod maintenance;
mod naming;
mod ordering;
mod other_clusters;
mod recipes;
mod restorable;
mod routing_proxy;
mod runtimes;
mod tls;
mod tracing;
mod transports;
mod watch;
mod world;
