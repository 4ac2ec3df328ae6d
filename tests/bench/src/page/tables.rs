//! The tables of `docs/performance.md`, in its order. Their times and sizes are chosen so that all of them together
//! take under half an hour on two cores.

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
    seconds: 4.0,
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
        runs: 1,
        ..USUAL
    },
    Table { name: "slow-disk", cases: &["slow-disk"], columns: &[P50, P99, Errors], ..USUAL },
    Table {
        name: "kubernetes",
        cases: &["control-plane"],
        columns: &[WrittenPerSecond, CoreShare, ResidentMemory, Mean],
        seconds: 20.0,
        runs: 1,
        ..USUAL
    },
    Table {
        name: "full-speed",
        cases: &[
            "put-10x50",
            "cluster-put",
            "put-1x1",
            "txn",
            "keepalive",
            "range-one",
            "range-1000",
            "watch-fan-out",
            "tls-put",
            "gateway-range",
        ],
        required: &[ServerCpu],
        ..USUAL
    },
    Table { name: "neighbours", cases: &["cluster-read-under-write"], columns: &[PerSecond, P99], ..USUAL },
    Table { name: "large-delete", cases: &["large-delete"], columns: &[LongestWait, Errors], runs: 1, ..USUAL },
    Table {
        name: "growth",
        cases: &["growth"],
        columns: &[UntilFinished, UntilReady, AnonymousMemory],
        seconds: 1.0,
        runs: 1,
        keys: 600_000,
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
        base: Base::Itself,
        ..USUAL
    },
    Table {
        name: "archive-day",
        cases: &["backup-day --with archive"],
        columns: &[Written, Requests],
        seconds: 10.0,
        runs: 1,
        ..USUAL
    },
    Table {
        name: "archive-restore",
        cases: &["restore --with archive"],
        columns: &[UntilFinished, PeakMemory, AnonymousMemory],
        runs: 1,
        ..USUAL
    },
    Table {
        name: "extras",
        cases: &["put-10x50 --with audit,traces"],
        columns: &[PerSecond, ServerCpu, PeakMemory],
        base: Base::ItselfTogether,
        ..USUAL
    },
];
