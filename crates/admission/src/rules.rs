//! The list of the rules. The simulator switches each one off in turn, and must then find a fault.

/// A rule that protects the member, or its other clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    /// The less is free, the less the connections of one size may hold together.
    LargeCallsWait,
    /// Connections of another size do not count towards that, and one that holds little never waits.
    SizesAreSeparate,
    /// However much is free, a connection's calls wait before its fixed cap would reject them.
    CallsWaitBelowCap,
    /// A call does not pass those that wait for its size.
    CallsTakeTurns,
    /// A connection that holds much more than is free gets "too many requests".
    FullConnectionsAreRejected,
    /// The same for its streams and watchers.
    StreamsAreLimited,
    /// The same for a sort.
    SortsAreLimited,
    /// New connections wait while the open ones have used up the memory.
    ConnectionsAreLimited,
    /// A share grows only while the measured process is below its ceiling.
    SharesFollowMeasurement,
    /// Grants give up the floor of calls before any connection is closed.
    GrantsGiveWay,
    /// Cached values give way before any client does.
    ValuesGiveWay,
    /// A database in a tmpfs gets only what the process leaves.
    FilesInMemoryAreLimited,
    /// No member lets the index outgrow the smallest voter.
    SmallestVoterDecides,
    /// The less room the index has, the fewer writes are in flight.
    LogFollowsIndex,
    /// A transaction is rejected if the voter with the lowest memory limit might be OOM-killed while applying it.
    WritesFitAnyVoter,
    /// The longer writes queue in the log, the fewer are let in.
    LogFollowsLatency,
    /// A stalled client loses its connection if others wait for its memory.
    StalledHoldersAreClosed,
    /// Those who hold most lose their connections if the process is about to run out of memory.
    HoldersAreEvicted,
    /// Just before an OOM kill, far fewer connections are accepted and spared from eviction, and they get few streams.
    ConnectionsGiveWay,
    /// Just before an OOM kill, every connection that holds much is closed, if closing the largest would not be enough.
    CountsAreDistrusted,
    /// A thread that has taken much measures the process itself.
    ThreadsMeasure,
    /// Requests are dropped on arrival, and no connection is accepted, if evictions have not freed enough.
    RequestsAreDropped,
}

impl Rule {
    #[cfg(test)]
    pub(crate) const ALL: [Self; 22] = [
        Self::LargeCallsWait,
        Self::SizesAreSeparate,
        Self::CallsWaitBelowCap,
        Self::CallsTakeTurns,
        Self::FullConnectionsAreRejected,
        Self::StreamsAreLimited,
        Self::SortsAreLimited,
        Self::ConnectionsAreLimited,
        Self::SharesFollowMeasurement,
        Self::GrantsGiveWay,
        Self::ValuesGiveWay,
        Self::FilesInMemoryAreLimited,
        Self::SmallestVoterDecides,
        Self::LogFollowsIndex,
        Self::WritesFitAnyVoter,
        Self::LogFollowsLatency,
        Self::StalledHoldersAreClosed,
        Self::HoldersAreEvicted,
        Self::ConnectionsGiveWay,
        Self::CountsAreDistrusted,
        Self::ThreadsMeasure,
        Self::RequestsAreDropped,
    ];

    #[cfg(not(test))]
    #[inline]
    pub(crate) const fn is_on(self) -> bool {
        true
    }

    #[cfg(test)]
    pub(crate) fn is_on(self) -> bool {
        SWITCHED_OFF.get() != Some(self)
    }
}

#[cfg(test)]
thread_local! {
    pub(crate) static SWITCHED_OFF: std::cell::Cell<Option<Rule>> = const { std::cell::Cell::new(None) };
}
