//! Finds out about members whose client URL cannot be used from here. Under k0s, for example, each member serves
//! clients only at 127.0.0.1. A voter that answers asks the others at their peer ports, which etcd cannot do.

use std::ops::Range;
use std::time::{SystemTime, UNIX_EPOCH};

use kvorum_api::Cause;
use kvorum_api::kvorumpb::{ActivityRequest, ExamineRequest, Finding, MemberActivity};
use kvorum_client::MemberId;

use super::{Seen, Trouble, is_corrupt};

/// The findings about a member that follows the log, and yet cannot serve.
const UNFIT: [Cause; 3] = [Cause::DamagedDatabase, Cause::LostFiles, Cause::MemberNotServing];

/// What a member has told a voter.
pub struct Relayed {
    pub id: MemberId,
    pub is_learner: bool,
    pub leader: MemberId,
    /// The members with which it has a connection.
    pub peers: Vec<MemberId>,
    /// The member began between these Unix times, on the clock of this machine.
    pub start_seconds: Range<f64>,
    pub trouble: Option<Trouble>,
}

/// The answers of the `wanted` members. A member is healthy if it has applied an entry after `committed`, such as that
/// of the request by which `voter` was found healthy.
pub async fn ask(voter: &Seen, wanted: &[MemberId], committed: u64) -> Vec<Relayed> {
    let diagnostics = voter.client.diagnostics();
    let asked = unix_seconds();
    let answer = diagnostics.activity(ActivityRequest { limit: 1, ..ActivityRequest::default() }).await;
    let answered = unix_seconds();
    let mut members = answer.map(|answer| answer.members).unwrap_or_default();
    members.retain(|member| member.unavailable.is_empty() && wanted.contains(&MemberId(member.member_id)));
    if members.is_empty() {
        return Vec::new();
    }

    let request = ExamineRequest { lists_each_member: true, ..ExamineRequest::default() };
    let Ok(diagnosis) = diagnostics.examine_with(&request).await else { return Vec::new() };
    let relayed = |member: &MemberActivity| {
        let uptime = member.uptime_seconds as f64;
        Relayed {
            id: MemberId(member.member_id),
            is_learner: member.is_learner,
            leader: MemberId(member.leader),
            peers: member.links.iter().filter(|link| link.is_connected).map(|link| MemberId(link.member_id)).collect(),
            // The uptime is rounded down.
            start_seconds: asked - uptime - 1.0..answered - uptime,
            trouble: trouble(member, &diagnosis.findings, committed),
        }
    };
    members.iter().map(relayed).collect()
}

fn trouble(member: &MemberActivity, findings: &[Finding], committed: u64) -> Option<Trouble> {
    let mut causes = findings.iter().filter(|finding| finding.member_id == member.member_id).filter_map(Cause::of);
    if is_corrupt(&member.alarms, member.member_id) {
        Some(Trouble::Corrupt)
    } else if let Some(cause) = causes.find(|cause| UNFIT.contains(cause)) {
        Some(Trouble::Unfit(cause))
    } else if member.leader == 0 {
        Some(Trouble::NoLeader)
    } else {
        committed.checked_sub(member.applied_index).map(|lacking| Trouble::Behind(lacking + 1))
    }
}

fn unix_seconds() -> f64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64()
}
