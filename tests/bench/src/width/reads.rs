//! Ranges and read-only transactions, at the current revision and at an old one.

use kvorum_api::GrpcMethod::{DeleteRange, Range, RangeStream, Txn};
use kvorum_api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use kvorum_api::etcdserverpb::range_request::{SortOrder, SortTarget};
use kvorum_api::etcdserverpb::{Compare, RangeRequest, RangeStreamResponse, TxnRequest};
use kvorum_testkit::client::put_op;

use super::calls::{BUSY, Calls, TXN_OPERATIONS, decode, delete, expect_items, prefix, range_op, txn};
use super::data::{Data, STORED};
use super::session::{Run, Session};
use super::table::{Feature, grows, same};

pub fn measure(run: &Run) -> Result<(), String> {
    let (_server, session) = run.start(&[])?;
    let keys = run.data.keys;
    let old = session.store(keys)?;
    let newest = session.store(keys)?;

    for (label, revision) in [("", 0), ("old revision: ", old)] {
        let session = Session { label, ..session.clone() };
        let base = RangeRequest { revision, ..Default::default() };
        session.reads(basic(run.data, &base));
        session.reads(options(run.data, &base));
    }
    session.reads(sorted_and_filtered(keys, newest));
    session.reads(comparisons(run.data));
    session.repeated(grows("RangeStream of N keys"), 1, || {
        let replies = session.replies(session.begin(RangeStream, &prefix(STORED))?)?;
        let count = |reply| Ok(decode::<RangeStreamResponse>(reply)?.range_response.unwrap_or_default().kvs.len());
        expect_items(replies.into_iter().map(count).sum::<Result<usize, String>>()? as u64, keys)
    });

    let old_get = |number| range_op(RangeRequest { revision: old, ..run.data.get(STORED, number) });
    let mixed = Calls::txn(run.data.picks(TXN_OPERATIONS, keys).map(old_get).chain([put_op(run.data.put("/a/", 0))]));
    session.writes([(same("txn of a put and 100 gets at an old revision"), mixed.times(50))]);

    session.send(&Calls::one(DeleteRange, delete(prefix(STORED), false)).returning(keys))?;
    run.settle(session.pid)?;
    session.reads([(grows("range over N deleted keys"), Calls::one(Range, prefix(STORED)).returning(0))]);
    Ok(())
}

/// The reads that are also measured through the proxies. `base` has the options of each request.
pub fn basic(data: Data, base: &RangeRequest) -> [(Feature, Calls); 3] {
    let gets = || Calls::each(Range, data.picks(BUSY, data.keys).map(|number| get(data, number, base)));
    [
        (same("get"), gets()),
        (same("get, 50 at once"), gets().concurrent()),
        (grows("range of N keys"), Calls::one(Range, all(base)).returning(data.keys)),
    ]
}

fn options(data: Data, base: &RangeRequest) -> [(Feature, Calls); 7] {
    let ten = |first| RangeRequest { range_end: data.key(STORED, first + 10).into(), ..get(data, first, base) };
    let tens = Calls::each(Range, data.picks(BUSY, data.keys - 10).map(ten));
    let gets = data.picks(TXN_OPERATIONS, data.keys).map(|number| range_op(get(data, number, base)));
    let newest_first = descending(SortTarget::Mod, all(base));
    // A reply with a limit still has the count of all keys, so its work grows.
    [
        (same("range of 10 keys"), tens.returning(10)),
        (same("txn of 100 gets"), Calls::txn(gets)),
        (grows("count of N keys"), range(RangeRequest { count_only: true, ..all(base) }, data.keys)),
        (grows("range of N keys, keys only"), range(RangeRequest { keys_only: true, ..all(base) }, data.keys)),
        (grows("range of N keys, limit 1"), range(RangeRequest { limit: 1, ..all(base) }, 1)),
        (grows("range of N keys, limit 500"), range(RangeRequest { limit: 500, ..all(base) }, 500)),
        (grows("newest of N keys"), range(RangeRequest { limit: 1, ..newest_first }, 1)),
    ]
}

fn sorted_and_filtered(keys: u64, newest: i64) -> impl Iterator<Item = (Feature, Calls)> {
    let targets = [SortTarget::Key, SortTarget::Version, SortTarget::Create, SortTarget::Mod, SortTarget::Value];
    let sorted = targets.map(|target| {
        (grows(format!("range of N keys, sorted by {target:?}")), range(descending(target, prefix(STORED)), keys))
    });
    // Each filter selects the keys of one transaction. A new store's first write has revision 2.
    let recent = RangeRequest { min_mod_revision: newest, ..prefix(STORED) };
    let oldest = RangeRequest { max_create_revision: 2, ..prefix(STORED) };
    let largest = RangeRequest { limit: 10, ..descending(SortTarget::Value, prefix(STORED)) };
    sorted.into_iter().chain([
        (grows("range of N keys, min_mod_revision"), range(recent, TXN_OPERATIONS)),
        (grows("range of N keys, max_create_revision"), range(oldest, TXN_OPERATIONS)),
        (grows("range of N keys, sorted by Value, limit 10"), range(largest, 10)),
        (grows("txn with a range of N keys"), Calls::txn([range_op(prefix(STORED))]).returning(keys)),
    ])
}

/// Every comparison holds, so none can be skipped. The get in the reply shows that.
fn comparisons(data: Data) -> [(Feature, Calls); 3] {
    let greater = |RangeRequest { key, range_end, .. }, target: CompareTarget, than| {
        let result = CompareResult::Greater.into();
        Compare { result, target: target.into(), key, range_end, target_union: Some(than) }
    };
    let exists = |range| greater(range, CompareTarget::Mod, TargetUnion::ModRevision(0));
    let has_values = greater(prefix(STORED), CompareTarget::Value, TargetUnion::Value(vec![0].into()));
    let each_exists = data.picks(TXN_OPERATIONS, data.keys).map(|number| exists(data.get(STORED, number)));
    let guarded = |compare| Calls::one(Txn, TxnRequest { compare, ..txn([range_op(data.get(STORED, 0))]) });
    [
        (same("txn of 100 comparisons"), guarded(each_exists.collect())),
        (grows("txn that compares N revisions"), guarded(vec![exists(prefix(STORED))])),
        (grows("txn that compares N values"), guarded(vec![has_values])),
    ]
}

fn range(request: RangeRequest, keys: u64) -> Calls {
    Calls::one(Range, request).returning(keys)
}

fn get(data: Data, number: u64, base: &RangeRequest) -> RangeRequest {
    RangeRequest { key: data.key(STORED, number).into(), ..base.clone() }
}

fn all(base: &RangeRequest) -> RangeRequest {
    let RangeRequest { key, range_end, .. } = prefix(STORED);
    RangeRequest { key, range_end, ..base.clone() }
}

fn descending(target: SortTarget, range: RangeRequest) -> RangeRequest {
    RangeRequest { sort_order: SortOrder::Descend.into(), sort_target: target.into(), ..range }
}
