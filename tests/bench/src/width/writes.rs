//! Puts, deletes and transactions that write. Each row has enough calls to cost far more than an idle member.

use kvorum_api::GrpcMethod::{DeleteRange, Put};
use kvorum_api::etcdserverpb::request_op::Request::{RequestDeleteRange, RequestTxn};
use kvorum_api::etcdserverpb::{PutRequest, RequestOp};
use kvorum_testkit::client::put_op;

use super::calls::{Calls, delete, prefix, range_op, txn};
use super::data::{Data, STORED};
use super::session::Run;
use super::table::{Feature, grows, same};

pub fn measure(run: &Run) -> Result<(), String> {
    let (_server, session) = run.start_filled()?;
    let (data, keys) = (run.data, run.data.keys);
    session.writes(basic(data));

    let with_prev_kv = |number| PutRequest { prev_kv: true, ..data.put(STORED, number) };
    let touch = |number| PutRequest { key: data.key(STORED, number).into(), ignore_value: true, ..Default::default() };
    let long_prefix = "/long".repeat(400);
    let put = |number| put_op(data.put("/txn/", number));
    let nest = |operations: Vec<_>| RequestOp { request: Some(RequestTxn(txn(operations))) };
    let wide = (0..keys / 200).map(|outer| nest((0..10).map(|inner| put(10 * outer + inner)).collect()));
    // prost decodes replies of at most 100 levels, and each transaction takes two.
    let depth = keys / 500;
    let deep = (1..depth).fold(vec![put(0)], |inner, level| vec![nest(inner), put(level)]);
    let put_and_get = (0..depth).flat_map(|number| [put(number), range_op(data.get("/txn/", number))]);
    let put_and_range = Calls::txn([put(0), range_op(prefix(STORED))]).returning(1 + keys);
    let delete_one = |number| RequestOp { request: Some(RequestDeleteRange(delete(data.get(STORED, number), false))) };
    session.writes([
        (same("txn of 100 puts with prev_kv"), Calls::fill(keys, with_prev_kv)),
        (same("txn of 100 puts with ignore_value"), Calls::fill(keys, touch)),
        (same("txn of 100 puts with keys of 2 KB"), Calls::fill(keys / 4, |number| data.put(&long_prefix, number))),
        (grows("txn of N/200 nested txns of 10 puts"), Calls::txn(wide).returning(keys / 20).times(20)),
        (grows("txn nested N/500 deep"), Calls::txn(deep).returning(depth).times(100)),
        (grows("txn of N/500 puts, each with a get"), Calls::txn(put_and_get).times(100)),
        (grows("txn of a put and a range of N keys"), put_and_range.times(5)),
        (same("txn of 100 deletes"), Calls::batches(keys, delete_one)),
    ]);

    for (name, prev_kv) in [("delete of N keys", false), ("delete of N keys with prev_kv", true)] {
        session.store(keys)?;
        session.writes([(grows(name), Calls::one(DeleteRange, delete(prefix(STORED), prev_kv)).returning(keys))]);
    }
    Ok(())
}

/// The writes that are also measured through the proxies.
pub fn basic(data: Data) -> [(Feature, Calls); 4] {
    let puts = |count| Calls::each(Put, data.picks(count, data.keys).map(|number| data.put(STORED, number)));
    // The large value stays below the default limit of 1.5 MiB for a request.
    let large = PutRequest { value: data.value(50 * data.keys as usize, 0), ..data.put("/large/", 0) };
    [
        (same("put"), puts(300)),
        (same("put, 50 at once"), puts(1_000).concurrent()),
        (same("txn of 100 puts"), Calls::fill(data.keys, |number| data.put(STORED, number))),
        (grows("put of 50 N bytes"), Calls::one(Put, large).times(10)),
    ]
}
