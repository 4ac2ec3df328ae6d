//! The tables of `docs/performance.md`, in its order. Their times and sizes are chosen so that all of them together
//! take about two hours on two cores.

use crate::figures::Figure::{self, *};

pub struct Table {
    /// The name for `--only`, and in the page's comments around the table.
    pub name: &'static str,
    /// The name of each case, and further options of `compare` for it.
    pub cases: &'static [&'static str],
    pub columns: &'static [Figure],
    /// A row of a case is left out unless it has one of these figures; if empty, one of the columns.
    pub required: &'static [Figure],
    pub seconds: f64,
    pub runs: usize,
    pub keys: u64,
    pub base: Base,
}

/// What Kvorum is compared with.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Base {
    Etcd,
    /// Itself without the case's `--with`, in turn.
    Itself,
    /// The same, but at the same time on one core, so that noise affects both alike.
    ItselfTogether,
}

const RATES: &[Figure] = &[PerSecond, P99, ServerCpu, PeakMemory];

const USUAL: Table = Table {
    name: "",
    cases: &[],
    columns: RATES,
    required: &[],
    seconds: 5.0,
    runs: 3,
    keys: 1_000_000,
    base: Base::Etcd,
};

pub const ALL: &[Table] = &[
    Table {
        name: "ordinary-day",
        cases: &["ordinary-day"],
        columns: &[WrittenPerSecond, CoreShare, ResidentMemory],
        seconds: 20.0,
        ..USUAL
    },
    Table {
        name: "cloud-disk",
        cases: &["slow-disk", "cloud-disk"],
        columns: &[P50, P99, Errors],
        seconds: 8.0,
        ..USUAL
    },
    Table {
        name: "kubernetes",
        cases: &["control-plane"],
        columns: &[WritesPerSecond, WrittenPerSecond, CoreShare, ResidentMemory, Mean, P50],
        seconds: 30.0,
        ..USUAL
    },
    Table {
        name: "kubernetes-failover",
        cases: &["kubernetes-failover"],
        columns: &[EndedWatches, Relists, ServerErrors, Requests, LongestAnswer],
        seconds: 4.0,
        runs: 1,
        ..USUAL
    },
    Table { name: "cached-get", cases: &["cached-get"], columns: &[PerSecond, P50, P99], ..USUAL },
    Table {
        name: "puts",
        cases: &["put-10x50", "cluster-put", "put-100x1", "put-h2load", "put-1x1", "keepalive"],
        ..USUAL
    },
    Table {
        name: "secure-cluster",
        cases: &["secure-cluster-put"],
        columns: &[PerSecond, ServerCpu, WrittenPerPut, PeakMemory],
        ..USUAL
    },
    Table { name: "reads", cases: &["range-one", "range-1000", "range-memory", "cluster-range"], ..USUAL },
    Table { name: "writes", cases: &["txn", "txn-history", "put-1x500", "cluster-put-spread"], ..USUAL },
    Table { name: "watches", cases: &["watch-fan-out", "watch-many"], required: &[ServerCpu], ..USUAL },
    Table { name: "tls-and-json", cases: &["tls-put", "tls-range", "gateway-put", "gateway-range"], ..USUAL },
    Table {
        name: "authentication",
        cases: &["auth-put", "auth-jwt-put", "auth-jwt-range", "permissions-put"],
        columns: &[PerSecond, ServerCpu, CpuOverPlain],
        required: &[CpuOverPlain],
        ..USUAL
    },
    Table {
        name: "neighbours",
        cases: &["read-under-write", "neighbour", "cluster-read-under-write"],
        columns: &[PerSecond, P99],
        ..USUAL
    },
    Table { name: "large-delete", cases: &["large-delete"], columns: &[LongestWait, Errors, UntilFinished], ..USUAL },
    Table {
        name: "background",
        cases: &["compaction", "catch-up", "defragment"],
        columns: &[P99, OverQuiet, UntilFinished],
        required: &[OverQuiet, UntilFinished],
        keys: 100_000,
        ..USUAL
    },
    Table { name: "restart", cases: &["kill-restart"], columns: &[UntilAnswer], ..USUAL },
    Table {
        name: "many-keys",
        cases: &["many-keys"],
        columns: &[ResidentMemory, AnonymousMemory, UntilAnswer],
        keys: 200_000,
        ..USUAL
    },
    Table {
        name: "value-budget",
        cases: &["range-one --with no-budget", "range-1000 --with no-budget"],
        columns: &[PerSecond, P99, ServerCpu],
        runs: 5,
        base: Base::Itself,
        ..USUAL
    },
    Table {
        name: "large-kubernetes",
        cases: &["large-kubernetes"],
        columns: &[P50, P99, Errors],
        seconds: 90.0,
        keys: 300_000,
        ..USUAL
    },
    Table {
        name: "growth",
        cases: &["growth"],
        columns: &[P50, UntilFinished, UntilReady, AnonymousMemory],
        keys: 3_000_000,
        ..USUAL
    },
    Table {
        name: "leader",
        cases: &["cluster-kill", "cluster-stop"],
        columns: &[WithoutLeader, WithoutLeaderLongest],
        ..USUAL
    },
    Table {
        name: "archive-cost",
        cases: &["cluster-paced-put --with archive"],
        columns: &[ServerCpu, P99, PeakMemory],
        runs: 5,
        base: Base::Itself,
        ..USUAL
    },
    Table {
        name: "archive-day",
        cases: &["backup-day --with archive"],
        columns: &[Written, Requests],
        seconds: 10.0,
        ..USUAL
    },
    Table {
        name: "archive-restore",
        cases: &["restore --with archive"],
        columns: &[UntilFinished, PeakMemory, AnonymousMemory, UntilAnswer],
        ..USUAL
    },
    Table {
        name: "extras",
        cases: &["put-10x50 --with audit,traces", "range-one --with audit,traces", "put-10x50 --with console"],
        columns: &[PerSecond, ServerCpu, PeakMemory],
        runs: 5,
        base: Base::ItselfTogether,
        ..USUAL
    },
];
