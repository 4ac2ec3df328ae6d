//! The ids that repairs give to a member. Each id is derived from the one before it, and says whether the member shall
//! vote, so a member can recognize its successors in a member list.

use kvorum_api::MemberId;
use kvorum_base::ids;
use kvorum_base::random::mix;
use kvorum_store::Member;

use crate::start_mark::has_published;

/// A copy of a disk is recognized for this many repairs after it was made.
const SUCCESSORS_MAX: usize = 100;

pub(crate) fn is_successor(member: &Member, id: MemberId) -> bool {
    let is_learner = member.is_learner && !promotes_itself(member.id);
    let next = |id: &MemberId| Some(successor_id(&Member { id: *id, is_learner, ..member.clone() }));
    std::iter::successors(next(&id), next).take(SUCCESSORS_MAX).any(|id| id == member.id)
}

/// Whether `member` is a learner that was added in the place of the member `id`, and has never run.
pub(crate) fn is_seat_of(member: &Member, id: MemberId) -> bool {
    member.is_learner && !has_published(member) && is_successor(member, id)
}

/// The id of the member that replaces `old`. If the new member shall vote, its id says so: see [`promotes_itself`].
pub(crate) fn successor_id(old: &Member) -> MemberId {
    let hash = ids::member_id(&old.peer_urls, &format!("successor of {:x}", old.id), None);
    MemberId(if !old.is_learner || promotes_itself(old.id) { with_mark(hash) } else { hash })
}

/// Whether a repair has added the member with this id in the place of a voter, so that it asks for its own promotion.
/// A learner that an operator has added never does.
///
/// The mark is part of the id, and not of a file, because the disk may be lost again before the promotion.
pub fn promotes_itself(id: MemberId) -> bool {
    with_mark(id.0) == id.0
}

/// Replaces the lower half of `id` by a checksum of its upper half.
fn with_mark(id: u64) -> u64 {
    let upper = id & !u64::from(u32::MAX);
    upper | (mix(!upper) >> 32)
}
