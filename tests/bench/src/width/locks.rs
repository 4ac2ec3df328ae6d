//! The lock and election services, with a queue of waiting clients.

use bytes::Bytes;
use futures_util::future::try_join_all;
use kvorum_api::GrpcMethod::{self, Campaign, Lock, Range, Resign, Unlock};
use kvorum_api::etcdserverpb::RangeRequest;
use kvorum_api::v3electionpb::{CampaignRequest, CampaignResponse, ResignRequest};
use kvorum_api::v3lockpb::{LockRequest, LockResponse, UnlockRequest};
use prost::Message;

use super::calls::{Calls, decode, prefix};
use super::leases;
use super::session::{Run, Session, poll};
use super::table::same;

pub fn measure(run: &Run) -> Result<(), String> {
    let (_server, session) = run.start(&[])?;
    session.send(&leases::grant(clients(run)))?;

    let lock = |lease| LockRequest { name: "lock".into(), lease };
    let unlock = |reply| Ok(Calls::one(Unlock, UnlockRequest { key: decode::<LockResponse>(reply)?.key }));
    queue(&session, "lock", Lock, lock, unlock);

    let campaign = |lease| CampaignRequest { name: "election".into(), lease, value: run.data.put("", 0).value };
    let resign = |reply| Ok(Calls::one(Resign, ResignRequest { leader: decode::<CampaignResponse>(reply)?.leader }));
    queue(&session, "election", Campaign, campaign, resign);
    Ok(())
}

fn clients(run: &Run) -> u64 {
    run.data.keys / 50
}

/// All clients join the queue `name`. Then each releases the lock or the leadership as soon as it has it.
fn queue<Request: Message>(
    session: &Session,
    name: &str,
    method: GrpcMethod,
    acquire: impl Fn(i64) -> Request,
    release: impl Fn(Bytes) -> Result<Calls, String>,
) {
    let count = clients(session.run);
    let mut waiting = Vec::new();
    session.once(same(format!("{name}: join a queue of N/50")), count, || {
        (1..=count as i64)
            .try_for_each(|lease| session.begin(method, &acquire(lease)).map(|call| waiting.push(call)))?;
        let all_have_joined = Calls::one(Range, RangeRequest { count_only: true, ..prefix(name) }).returning(count);
        poll(|| session.send(&all_have_joined))
    });

    session.once(same(format!("{name}: hand over in a queue of N/50")), count, || {
        let turns = waiting.iter_mut().map(async |call| {
            release(call.next().await?.ok_or("the call ended without a reply")?)?.send(&session.channel).await
        });
        session.run.wait(try_join_all(turns)).map(drop)
    });
}
