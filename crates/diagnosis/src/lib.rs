//! Finds what is wrong in a cluster, from what its members report about themselves. It asks nobody: the same reports
//! always give the same diagnosis. This crate is a part of `kvorum-server`, and may change in any version.
//!
//! [`cluster`] arranges the reports as facts. Each module in [`RULES`] judges one topic and returns findings, whatever
//! the others find. [`suppression`] then drops those that are consequences, and [`overview`] adds the summary and what
//! was checked.
//!
//! A summary may quote the first sentence of a member's error as evidence. Advice follows from the kind of that error
//! and from the state of the cluster, which the member did not know.
//!
//! Advice that destroys something is given only if the reports establish that it is needed and safe, or, in
//! [`recovery`], under a condition that the operator must check.

#![allow(rustdoc::private_intra_doc_links, reason = "the modules are documented for people who change them")]

mod addresses;
mod causers;
mod cluster;
mod connections;
mod contacts;
mod differences;
mod disks;
mod endpoints;
mod failures;
mod followers;
mod load;
mod misconfigurations;
mod network;
mod outlook;
mod overview;
mod processors;
mod recovery;
mod refusals;
mod repairs;
mod roles;
mod settings;
mod space;
mod strangers;
mod suppression;
#[cfg(test)]
mod tests;
mod warnings;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use kvorum_api::descriptors::Described;
use kvorum_api::fields::{bytes_fields, count_list_items};
use kvorum_api::kvorumpb::{ExamineRequest, ExamineResponse, MemberReport, SlowRequest};
use kvorum_telemetry::findings::Finding;
use kvorum_telemetry::limits::EXAMINED_MEMBERS_MAX;

use cluster::Cluster;
use suppression::Reported;

/// The diagnosis considers requests that ended in this time, in seconds, and at most so many.
pub const SLOW_REQUESTS_AGE_SECONDS_MAX: u32 = 300;
pub const SLOW_REQUESTS_MAX: u32 = 100;

/// Slow requests that are shown beside the findings. Shorter ones bother nobody.
const SHOWN_MAX: usize = 5;
const SHOWN_MICROSECONDS_MIN: u64 = 100_000;

/// Findings of equal severity and cost keep this order, so the reasons for a missing leader precede `no-leader`.
const RULES: &[fn(&Cluster) -> Vec<Finding>] = &[
    strangers::findings,
    differences::findings,
    recovery::findings,
    contacts::findings,
    endpoints::findings,
    roles::findings,
    disks::findings,
    space::findings,
    network::findings,
    processors::findings,
    load::findings,
    followers::findings,
    settings::findings,
    misconfigurations::findings,
    outlook::findings,
    failures::findings,
    repairs::findings,
    warnings::findings,
];

/// Bounds the memory of a decoded request. The largest request may have a thousand list items for each report.
const EXAMINED_ITEMS_MAX: usize = EXAMINED_MEMBERS_MAX * 1024;

/// A request with a list of this length, which would make the diagnosis slow.
#[derive(Debug, thiserror::Error)]
#[error("a diagnosis takes at most {EXAMINED_MEMBERS_MAX} members or endpoints, not {0}")]
pub struct TooLong(usize);

/// Why a request is rejected before it is decoded.
#[derive(Debug, thiserror::Error)]
pub enum TooLarge {
    #[error(transparent)]
    List(#[from] TooLong),
    #[error("the lists in a diagnosis take at most {EXAMINED_ITEMS_MAX} items together, not {0}")]
    Items(usize),
}

/// Checks an encoded [`ExamineRequest`], and returns the number of items in its lists. A megabyte of empty reports
/// would take hundreds of megabytes when decoded.
pub fn check_encoded(message: &[u8]) -> Result<usize, TooLarge> {
    const REPORTS: u64 = 2;
    const SILENT_ENDPOINTS: u64 = 3;
    let length = bytes_fields(message, REPORTS).count().max(bytes_fields(message, SILENT_ENDPOINTS).count());
    if length > EXAMINED_MEMBERS_MAX {
        return Err(TooLong(length).into());
    }

    match count_list_items(message, ExamineRequest::FIELDS) {
        items if items > EXAMINED_ITEMS_MAX => Err(TooLarge::Items(items)),
        items => Ok(items),
    }
}

pub fn check(request: &ExamineRequest) -> Result<(), TooLong> {
    let lengths = request.reports.iter().flat_map(list_lengths);
    match lengths.chain([request.reports.len(), request.silent_endpoints.len()]).max() {
        Some(length) if length > EXAMINED_MEMBERS_MAX => Err(TooLong(length)),
        _ => Ok(()),
    }
}

fn list_lengths(report: &MemberReport) -> [usize; 19] {
    [
        report.activity.as_ref().map_or(0, |own| own.links.len()),
        report.activity.as_ref().map_or(0, |own| own.alarms.len() / 2),
        report.members.len(),
        report.roles_at_risk.len(),
        report.contacts.len(),
        report
            .contact_failures
            .iter()
            .map(|failure| failure.resolved.len())
            .fold(report.contact_failures.len(), usize::max),
        report.settings.len(),
        report.advertised_peer_urls.len(),
        report.listen_peer_urls.len(),
        report.late_followers.len(),
        report.last_errors.len(),
        report.tasks.len(),
        report.failed_calls.len() / 2,
        report.further_settings.len(),
        report.misconfigurations.len(),
        report.warnings.len(),
        report.interventions.len(),
        report.lock_queues.len(),
        report.duplicates.iter().map(|duplicate| 1 + duplicate.addresses.len()).sum(),
    ]
}

/// The [`SLOW_REQUESTS_MAX`] requests that a diagnosis considers, slowest first. Each method gets an equal share
/// of them, and another for its huge requests. So many slow writes cannot displace one huge range or delete.
pub fn considered_requests<'a>(requests: impl IntoIterator<Item = &'a SlowRequest>) -> Vec<SlowRequest> {
    let mut requests = Vec::from_iter(requests);
    requests.sort_by_key(|request| Reverse(request.microseconds));

    let mut taken: BTreeMap<(&str, bool), usize> = BTreeMap::new();
    let with_turn = |request: &'a SlowRequest| {
        let turn = taken.entry((&request.method, load::is_huge(request))).or_default();
        *turn += 1;
        (*turn, request)
    };
    let mut turns = Vec::from_iter(requests.into_iter().map(with_turn));
    turns.sort_by_key(|(turn, _)| *turn);
    turns.truncate(SLOW_REQUESTS_MAX as usize);

    turns.sort_by_key(|(_, request)| Reverse(request.microseconds));
    turns.into_iter().map(|(_, request)| request.clone()).collect()
}

/// Diagnoses the cluster with this id. The order of the reports does not matter. The answer has no header.
pub fn examine(id: u64, mut request: ExamineRequest) -> ExamineResponse {
    if request.hides_keys {
        request.reports.iter_mut().for_each(MemberReport::hide_keys);
    }
    let cluster = Cluster::new(id, request.reports, request.silent_endpoints);
    let found = RULES.iter().flat_map(|rule| rule(&cluster)).collect();
    let Reported { findings, ended_findings } = suppression::reported(&cluster, found, request.lists_each_member);
    let shown = cluster.slow_requests.iter().filter(|request| request.microseconds >= SHOWN_MICROSECONDS_MIN);
    ExamineResponse {
        header: None,
        findings,
        ended_findings,
        summary: overview::summary(&cluster),
        slow_requests: shown.take(SHOWN_MAX).cloned().collect(),
        checked: overview::checked(&cluster),
        not_checked: overview::not_checked(&cluster, request.tries_client_urls),
        members: cluster.members.iter().map(|member| overview::view(&cluster, member)).collect(),
    }
}
