//! The cases, one file for each, in the order of the report. A case does not know which server it measures.

pub mod auth;
mod auth_cost;
mod backup;
mod beside;
mod cached_get;
mod catch_up;
mod cluster_failover;
mod cluster_put;
mod cluster_read;
pub mod cluster_steady;
mod compaction;
mod consoles;
mod control_plane;
mod defragment;
mod gateway;
mod growth;
mod h2load;
mod heavy_client;
mod keepalive;
mod kubernetes;
mod kubernetes_failover;
mod large;
mod large_delete;
mod large_kubernetes;
mod large_steady;
mod logins;
mod many_keys;
mod neighbour;
mod one_connection;
mod ordinary_day;
mod paced_put;
mod put;
mod range_memory;
mod range_one;
mod range_thousand;
mod read_under_write;
mod recovery;
mod repair;
mod restart;
mod secure_cluster;
mod tls;
pub mod txn;
mod txn_history;
mod watch_fan_out;
mod watch_many;

use crate::figures::Row;
use crate::trial::Trial;

/// One row of the report, or several that are measured together.
pub struct Case {
    /// The name for `--only`.
    pub name: &'static str,
    pub about: &'static str,
    /// Whether the floor, an empty tonic service, can answer this case's requests.
    pub floor: bool,
    /// Starts a fresh server, prepares its data, and measures.
    pub run: fn(&Trial) -> Result<Vec<Row>, String>,
}

pub const ALL: &[Case] = &[
    ordinary_day::CASE,
    cluster_steady::SLOW_DISK,
    cluster_steady::CLOUD_DISK,
    put::TEN_BY_FIFTY,
    put::HUNDRED_BY_ONE,
    h2load::CASE,
    put::ONE_BY_ONE,
    range_one::CASE,
    range_thousand::CASE,
    read_under_write::CASE,
    txn::CASE,
    txn_history::CASE,
    one_connection::PUT,
    one_connection::RANGE,
    neighbour::CASE,
    range_memory::CASE,
    watch_fan_out::CASE,
    watch_many::CASE,
    keepalive::CASE,
    gateway::PUT,
    gateway::RANGE,
    tls::PUT,
    tls::RANGE_ONE,
    auth_cost::PUT,
    auth_cost::RANGE_ONE,
    auth_cost::SIGNED_PUT,
    auth_cost::SIGNED_RANGE_ONE,
    auth_cost::PERMISSIONS_PUT,
    auth_cost::PERMISSIONS_RANGE,
    logins::CASE,
    many_keys::CASE,
    restart::CASE,
    large::CASE,
    compaction::CASE,
    defragment::CASE,
    catch_up::CASE,
    large_delete::CASE,
    heavy_client::DELETE,
    heavy_client::TXN_RANGES,
    heavy_client::LEASES_HELD,
    cluster_put::LEADER,
    cluster_put::SPREAD,
    paced_put::CASE,
    cluster_steady::CASE,
    secure_cluster::PUT,
    secure_cluster::TXN,
    cluster_read::FOLLOWER,
    cluster_read::UNDER_WRITE,
    cached_get::CASE,
    cluster_failover::KILLED,
    cluster_failover::ASKED,
    kubernetes::CASE,
    control_plane::CASE,
    backup::DAY,
    backup::RESTORE,
];

/// Cases that run only if `--only` names them: etcd cannot run the first three, and the others take long.
pub const BY_NAME: &[Case] = &[
    consoles::HUNDRED,
    consoles::LARGE_STORE,
    repair::CASE,
    large_steady::CASE,
    growth::CASE,
    large_kubernetes::STEADY,
    large_kubernetes::JOIN,
    kubernetes_failover::CASE,
];
