//! The figures that a case can yield, and how each is formatted. No other arithmetic.

use std::collections::BTreeMap;

use kvorum_base::units::separate_thousands;

/// One kind of number; the order is the order of columns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Figure {
    /// Requests, or events, per second.
    PerSecond,
    /// Revisions of the store per second.
    WritesPerSecond,
    /// Latencies in seconds.
    Mean,
    P50,
    P99,
    P999,
    /// Seconds: the longest time between two acknowledged requests.
    LongestWait,
    /// Requests that failed, in all runs together.
    Errors,
    /// Watches that Kubernetes' API server ended, kinds of objects that its watch cache listed again, and its answers
    /// with a status of 500 or above.
    EndedWatches,
    Relists,
    ServerErrors,
    /// Seconds that the slowest request took.
    LongestAnswer,
    /// The p99 under another load, divided by the p99 without it.
    OverQuiet,
    /// CPU seconds of the server per 100,000 requests.
    ServerCpu,
    /// The server's CPU time per request, divided by that of the same load in the previous row.
    CpuOverPlain,
    /// CPU seconds of the load generator per 100,000 requests: if it gets near the server's, the generator limits the
    /// result.
    ClientCpu,
    /// The share of one core that the servers used together.
    CoreShare,
    /// Bytes.
    PeakMemory,
    ResidentMemory,
    AnonymousMemory,
    /// Bytes that reach the block device, per second and per put.
    WrittenPerSecond,
    WrittenPerPut,
    /// The write-ahead log's records among them.
    LogPerPut,
    /// The rest: the database, and what a log writes besides its records, such as preallocated zeros and the remainder
    /// of a page, and the file system's journal.
    RestPerPut,
    /// All bytes written to the disk.
    Written,
    /// Requests to the store of the backups, or to the API server.
    Requests,
    /// Bytes of the database's file.
    FileSize,
    /// Its peak, divided by that of the size in use.
    FileOverInUse,
    /// The most bytes that all files of a member took.
    PeakDisk,
    /// Databases that were sent to a new member.
    Transfers,
    /// Seconds from the start of the process until it reports that it is ready.
    UntilReady,
    /// That time, divided by the time of one sequential read of the database.
    OverOneRead,
    /// Seconds from the start of the process to the first reply to a linearizable read.
    UntilAnswer,
    /// Seconds without a leader: the median over several losses, and the longest.
    WithoutLeader,
    WithoutLeaderLongest,
    /// Seconds until all watchers were created.
    UntilWatching,
    /// Seconds until the measured operation had finished.
    UntilFinished,
    /// The share of the machine's CPU time that neither server nor load used while recording. Some of it is kernel work
    /// for the server's disk; if it is large, the figures cannot be trusted.
    ForeignCpu,
}

impl Figure {
    pub fn title(self) -> &'static str {
        match self {
            Figure::PerSecond => "per second",
            Figure::WritesPerSecond => "writes/s",
            Figure::Mean => "mean ms",
            Figure::P50 => "p50 ms",
            Figure::P99 => "p99 ms",
            Figure::P999 => "p999 ms",
            Figure::LongestWait => "longest wait s",
            Figure::Errors => "errors",
            Figure::EndedWatches => "ended watches",
            Figure::Relists => "relists",
            Figure::ServerErrors => "HTTP 5xx",
            Figure::LongestAnswer => "slowest s",
            Figure::OverQuiet => "p99 / quiet",
            Figure::ServerCpu => "CPU s/100k",
            Figure::CpuOverPlain => "CPU ratio",
            Figure::ClientCpu => "client CPU",
            Figure::CoreShare => "of a core",
            Figure::PeakMemory => "peak MB",
            Figure::ResidentMemory => "resident MB",
            Figure::AnonymousMemory => "anonymous MB",
            Figure::WrittenPerSecond => "written kB/s",
            Figure::WrittenPerPut => "bytes/put",
            Figure::LogPerPut => "log/put",
            Figure::RestPerPut => "rest/put",
            Figure::Written => "written MB",
            Figure::Requests => "requests",
            Figure::FileSize => "file MB",
            Figure::FileOverInUse => "file / in use",
            Figure::PeakDisk => "peak disk MB",
            Figure::Transfers => "transfers",
            Figure::UntilReady => "ready s",
            Figure::OverOneRead => "ready / read",
            Figure::UntilAnswer => "answer s",
            Figure::WithoutLeader => "median s",
            Figure::WithoutLeaderLongest => "longest s",
            Figure::UntilWatching => "watching s",
            Figure::UntilFinished => "finished s",
            Figure::ForeignCpu => "others' CPU",
        }
    }

    pub fn format(self, value: f64) -> String {
        match self {
            Figure::ForeignCpu => format!("{:.0} %", value * 100.0),
            Figure::CoreShare => format!("{:.2} %", value * 100.0),
            Figure::PerSecond
            | Figure::Errors
            | Figure::EndedWatches
            | Figure::Relists
            | Figure::ServerErrors
            | Figure::Requests
            | Figure::Transfers
            | Figure::WrittenPerPut
            | Figure::LogPerPut
            | Figure::RestPerPut => with_thousands(value),
            Figure::Mean | Figure::P50 | Figure::P99 | Figure::P999 => short(value * 1e3),
            Figure::PeakMemory
            | Figure::ResidentMemory
            | Figure::AnonymousMemory
            | Figure::Written
            | Figure::PeakDisk
            | Figure::FileSize => short(value / 1e6),
            Figure::OverQuiet | Figure::CpuOverPlain | Figure::FileOverInUse | Figure::OverOneRead => {
                format!("{value:.2}x")
            }
            Figure::WrittenPerSecond => short(value / 1e3),
            Figure::ServerCpu
            | Figure::ClientCpu
            | Figure::WritesPerSecond
            | Figure::LongestWait
            | Figure::LongestAnswer
            | Figure::WithoutLeader
            | Figure::WithoutLeaderLongest
            | Figure::UntilReady
            | Figure::UntilAnswer
            | Figure::UntilWatching
            | Figure::UntilFinished => short(value),
        }
    }
}

/// Figures under one label. A case may yield several rows.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Row {
    pub label: String,
    pub figures: BTreeMap<Figure, f64>,
}

impl Row {
    pub fn new(label: impl Into<String>) -> Self {
        Row { label: label.into(), figures: BTreeMap::new() }
    }

    pub fn with(mut self, figure: Figure, value: f64) -> Self {
        self.figures.insert(figure, value);
        self
    }

    /// Adds the figure if it could be measured.
    pub fn with_known(mut self, figure: Figure, value: Option<f64>) -> Self {
        self.figures.extend(value.map(|value| (figure, value)));
        self
    }

    pub fn without(mut self, figure: Figure) -> Self {
        self.figures.remove(&figure);
        self
    }
}

/// Formats a number with three significant digits.
pub fn short(value: f64) -> String {
    if value == 0.0 || value.abs() >= 100.0 {
        return with_thousands(value);
    }
    let decimals = (2.0 - value.abs().log10().floor()) as usize;
    format!("{value:.decimals$}")
}

fn with_thousands(value: f64) -> String {
    let sign = if value < 0.0 { "-" } else { "" };
    format!("{sign}{}", separate_thousands(&format!("{:.0}", value.abs())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_short() {
        for (figure, value, text) in [
            (Figure::PerSecond, 1_234_567.4, "1,234,567"),
            (Figure::PerSecond, 999.6, "1,000"),
            (Figure::P99, 0.000_123_4, "0.123"),
            (Figure::P99, 0.012_34, "12.3"),
            (Figure::PeakMemory, 123_456_789.0, "123"),
            (Figure::ServerCpu, 3.456, "3.46"),
            (Figure::ServerCpu, 0.045_67, "0.0457"),
            (Figure::WithoutLeader, 0.006_123, "0.00612"),
            (Figure::WrittenPerSecond, 0.0, "0"),
        ] {
            assert_eq!(figure.format(value), text);
        }
    }
}
