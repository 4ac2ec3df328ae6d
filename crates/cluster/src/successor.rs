//! The ids that repairs give to a member. Each id is derived from the one before it, and says whether the member shall
//! vote, so a member can recognize its successors in a member list.

use kvorum_api::MemberId;
use kvorum_base::ids;
use kvorum_base::random::mix;
use kvorum_store::Member;

use crate::start_mark::has_published;

/// A copy of a disk is recognized for this many repairs after it was made.
const SUCCESSORS_MAX: usize = 100;

/// The bit of the [mark](with_mark) that is inverted in the id of a joiner.
const JOINER_FLAG: u64 = 1;

/// The bits of a joiner's id below the hash of its name: the mark, and 16 random ones.
const NAME_SHIFT: u32 = 48;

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

/// The id of a member that `kvorum join` adds. It begins with a hash of the name, which the member list lacks until the
/// member has its data.
pub fn joiner_id(name: &str, random: u16) -> MemberId {
    let name_hash = ids::member_id(&[name], "", None) >> NAME_SHIFT;
    MemberId(with_mark(name_hash << NAME_SHIFT | u64::from(random) << u32::BITS) ^ JOINER_FLAG)
}

/// Whether `kvorum join` has added the member with this id.
pub fn has_joined(id: MemberId) -> bool {
    with_mark(id.0) ^ JOINER_FLAG == id.0
}

/// Whether the member with this id has joined under this name, or one with the same hash.
pub(crate) fn has_joined_as(id: MemberId, name: &str) -> bool {
    has_joined(id) && id.0 >> NAME_SHIFT == joiner_id(name, 0).0 >> NAME_SHIFT
}

/// Whether the member with this id asks for its own promotion: it has joined, or a repair has added it in the place of
/// a voter. A learner that an operator has added never does.
///
/// The mark is part of the id, and not of a file, because the disk may be lost again before the promotion.
pub fn promotes_itself(id: MemberId) -> bool {
    with_mark(id.0) == id.0 || has_joined(id)
}

/// Replaces the lower half of `id` by a checksum of its upper half.
fn with_mark(id: u64) -> u64 {
    let upper = id & !u64::from(u32::MAX);
    upper | (mix(!upper) >> 32)
}
