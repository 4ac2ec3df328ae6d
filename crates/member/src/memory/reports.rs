//! Who holds memory and who waits, as the connection threads have last reported.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use super::Budget;

/// What a connection thread has last reported.
#[derive(Clone, Copy, Default)]
pub struct ThreadReport {
    pub bytes: usize,
    pub waiting_calls: usize,
    /// Whether a call waits because of what other connections hold.
    pub is_starved: bool,
    /// The bytes of the connection that holds most, and its client.
    pub holder: (usize, Option<SocketAddr>),
    /// The client address whose calls hold most bytes.
    pub holding_address: Option<(IpAddr, usize)>,
    /// The client address with most waiting calls.
    pub waiting_address: Option<(IpAddr, usize)>,
}

/// The address whose amounts add up to most, with their sum.
pub(super) fn largest_sum(amounts: impl IntoIterator<Item = (IpAddr, usize)>) -> Option<(IpAddr, usize)> {
    let mut sums = BTreeMap::new();
    amounts.into_iter().for_each(|(address, amount)| *sums.entry(address).or_default() += amount);
    sums.into_iter().max_by_key(|(_, sum)| *sum)
}

impl Budget {
    pub fn reports(&self) -> impl Iterator<Item = ThreadReport> {
        self.reports.iter().map(|report| *report.lock())
    }

    /// The client address whose calls hold most bytes. Only threads on which it holds most are counted.
    pub fn holding_address(&self) -> Option<(IpAddr, usize)> {
        largest_sum(self.reports().filter_map(|report| report.holding_address))
    }

    /// The client address with most waiting calls. Only threads on which it has most are counted.
    pub fn waiting_address(&self) -> Option<(IpAddr, usize)> {
        largest_sum(self.reports().filter_map(|report| report.waiting_address))
    }

    /// Whether a call waits for memory that other connections hold.
    pub fn is_starved(&self) -> bool {
        self.reports().any(|report| report.is_starved)
    }
}
