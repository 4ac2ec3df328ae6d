//! The search's reads: ranges with all their options, and questions about leases.

use bytes::Bytes;
use kvorum_api::etcdserverpb::range_request::{SortOrder, SortTarget};
use kvorum_api::etcdserverpb::request_op::Request;
use kvorum_api::etcdserverpb::{LeaseLeasesRequest, LeaseTimeToLiveRequest, RangeRequest, RequestOp, TxnRequest};
use kvorum_base::random::Random;

use super::client::{Caller, Client};
use super::meter::Work;
use super::one_of;
use super::shape::Scope;
use crate::requests::{RANGE, TXN};
use crate::streams::Channel;
use crate::wire;

const RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";
const LEASE_TIME_TO_LIVE: &str = "/etcdserverpb.Lease/LeaseTimeToLive";
const LEASE_LEASES: &str = "/etcdserverpb.Lease/LeaseLeases";

#[derive(Clone, Copy, Debug)]
pub enum Read {
    Range(Range),
    InTxn(Range),
    /// `RangeStream` supports neither sorting nor filters.
    Stream(Range),
    TimeToLive {
        keys: bool,
    },
    Leases,
}

#[derive(Clone, Copy, Debug)]
pub struct Range {
    scope: Scope,
    place: u64,
    limit: i64,
    sort: (SortTarget, SortOrder),
    reply: Reply,
    filter: Filter,
    /// Reads at the revision at which the store was half filled.
    is_old: bool,
    is_serializable: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reply {
    Whole,
    KeysOnly,
    CountOnly,
}

/// Each filter's bound is the revision at which the store was half filled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Filter {
    None,
    MinMod,
    MaxMod,
    MinCreate,
    MaxCreate,
}

const UNSORTED: (SortTarget, SortOrder) = (SortTarget::Key, SortOrder::None);

impl Read {
    pub fn draw(random: &mut Random) -> Self {
        let range = Range::draw(random);
        match random.below(12) {
            0 => Self::TimeToLive { keys: random.chance(500) },
            1 if random.chance(300) => Self::Leases,
            1 | 2 => Self::Stream(Range { sort: UNSORTED, filter: Filter::None, ..range }),
            3 | 4 => Self::InTxn(range),
            _ => Self::Range(range),
        }
    }

    pub async fn run(self, caller: &Caller, channel: &Channel, client: Client) -> Result<Work, String> {
        let (path, request) = self.request(caller);
        let mut call = channel.duplex(path).await?;
        call.send_last(request)?;

        let mut work = Work { calls: 1, keys: self.keys_to_compare(caller), reply_bytes: 0 };
        client.pause().await;
        while let Some(message) = call.next().await? {
            work.reply_bytes += message.len() as u64;
        }
        Ok(work)
    }

    fn request(self, caller: &Caller) -> (&'static str, Bytes) {
        match self {
            Self::Range(range) => (RANGE, wire::frame(&range.request(caller))),
            Self::Stream(range) => (RANGE_STREAM, wire::frame(&range.request(caller))),
            Self::InTxn(range) => {
                let success = vec![RequestOp { request: Some(Request::RequestRange(range.request(caller))) }];
                (TXN, wire::frame(&TxnRequest { success, ..Default::default() }))
            }
            Self::TimeToLive { keys } => (LEASE_TIME_TO_LIVE, wire::frame(&LeaseTimeToLiveRequest { id: 1, keys })),
            Self::Leases => (LEASE_LEASES, wire::frame(&LeaseLeasesRequest {})),
        }
    }

    /// The keys that the request must look at, however short its reply is. No index has versions or values, and none
    /// has the order of revisions as it was at an old revision, or under a filter for the other kind of revision.
    fn keys_to_compare(self, caller: &Caller) -> u64 {
        let (Self::Range(range) | Self::InTxn(range) | Self::Stream(range)) = self else { return 0 };
        let is_indexed = match (range.sort.0, range.filter) {
            (SortTarget::Version | SortTarget::Value, _) => false,
            (SortTarget::Key, _) | (_, Filter::None) => true,
            (SortTarget::Create, filter) => matches!(filter, Filter::MinCreate | Filter::MaxCreate),
            (SortTarget::Mod, filter) => matches!(filter, Filter::MinMod | Filter::MaxMod),
        };
        if is_indexed && !range.is_old { 0 } else { caller.data.numbers(range.scope, range.place).1 }
    }
}

impl Range {
    fn draw(random: &mut Random) -> Self {
        use SortTarget::{Create, Key, Mod, Value, Version};
        let sort = (
            one_of(random, &[Key, Version, Create, Mod, Value]),
            one_of(random, &[SortOrder::None, SortOrder::Ascend, SortOrder::Descend]),
        );
        let filter = one_of(random, &[Filter::MinMod, Filter::MaxMod, Filter::MinCreate, Filter::MaxCreate]);
        Self {
            scope: one_of(random, &[Scope::One, Scope::Twenty, Scope::Sixteenth, Scope::All, Scope::All, Scope::All]),
            place: random.below(1_000),
            limit: one_of(random, &[0, 1, 100]),
            sort: if random.chance(600) { sort } else { UNSORTED },
            reply: one_of(random, &[Reply::Whole, Reply::Whole, Reply::Whole, Reply::KeysOnly, Reply::CountOnly]),
            filter: if random.chance(300) { filter } else { Filter::None },
            is_old: random.chance(250),
            is_serializable: random.chance(300),
        }
    }

    fn request(self, caller: &Caller) -> RangeRequest {
        let (key, range_end) = caller.data.range(self.scope, self.place);
        let half_filled = 1 + caller.filled_at / 2;
        let bound = |filter| if self.filter == filter { half_filled } else { 0 };
        RangeRequest {
            key,
            range_end,
            limit: self.limit,
            revision: if self.is_old { half_filled } else { 0 },
            sort_target: self.sort.0.into(),
            sort_order: self.sort.1.into(),
            serializable: self.is_serializable,
            keys_only: self.reply == Reply::KeysOnly,
            count_only: self.reply == Reply::CountOnly,
            min_mod_revision: bound(Filter::MinMod),
            max_mod_revision: bound(Filter::MaxMod),
            min_create_revision: bound(Filter::MinCreate),
            max_create_revision: bound(Filter::MaxCreate),
        }
    }
}
