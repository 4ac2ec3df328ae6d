//! Many leases with one key each, and one lease with many keys.

use kvorum_api::GrpcMethod::{LeaseGrant, LeaseKeepAlive, LeaseLeases, LeaseRevoke, LeaseTimeToLive, Put};
use kvorum_api::etcdserverpb::{self as pb, PutRequest};

use super::calls::{Calls, decode};
use super::data::STORED;
use super::session::{Run, Session};
use super::table::{Feature, grows, same};
use crate::wire;

/// No lease expires during a part.
const TTL_SECONDS: i64 = 3_600;

pub fn measure(run: &Run) -> Result<(), String> {
    let (_server, session) = run.start(&[])?;
    let (data, count) = (run.data, run.data.keys / 4);
    let put = |number, lease: u64| PutRequest { lease: lease as i64, ..data.put(STORED, number) };
    let revoke = |count| Calls::each(LeaseRevoke, (1..=count).map(|id| pb::LeaseRevokeRequest { id }));
    let time_to_live = |keys| Calls::one(LeaseTimeToLive, pb::LeaseTimeToLiveRequest { id: 1, keys });

    session.writes([
        (same("lease grant"), grant(count)),
        (same("put with a lease"), Calls::each(Put, (1..=count).map(|id| put(id, id))).concurrent()),
    ]);
    session.reads([
        (grows("list of N/4 leases"), Calls::one(LeaseLeases, ()).returning(count)),
        (same("lease time-to-live with one key"), time_to_live(true)),
    ]);
    keep_alive(&session, same("lease keep-alive"), count)?;
    session.writes([(same("lease revoke with one key"), revoke(count as i64).concurrent())]);

    session.send(&grant(1))?;
    session.send(&Calls::fill(data.keys, |number| put(number, 1)))?;
    run.settle(session.pid)?;
    session.reads([
        (grows("lease time-to-live with N keys"), time_to_live(true).returning(data.keys)),
        (same("lease time-to-live without its N keys"), time_to_live(false).returning(0)),
    ]);
    session.writes([(grows("lease revoke with N keys"), revoke(1))]);
    Ok(())
}

/// Grants the leases with the IDs from 1 to `count`.
pub fn grant(count: u64) -> Calls {
    Calls::each(LeaseGrant, (1..=count as i64).map(|id| pb::LeaseGrantRequest { id, ttl: TTL_SECONDS })).concurrent()
}

/// Renews random leases among those of [`grant`].
pub fn keep_alive(session: &Session, feature: Feature, leases: u64) -> Result<(), String> {
    let mut stream = session.run.wait(session.channel.duplex(LeaseKeepAlive.path()))?;
    let mut picks = session.run.data.picks(u64::MAX, leases);
    session.repeated(feature, 1, || {
        let id = 1 + picks.next().expect("the picks never run out") as i64;
        stream.send(wire::frame(&pb::LeaseKeepAliveRequest { id }))?;
        let reply = session.run.wait(stream.next())?.ok_or("the keep-alive stream has ended")?;
        let is_renewed = decode::<pb::LeaseKeepAliveResponse>(reply)?.ttl == TTL_SECONDS;
        is_renewed.then_some(()).ok_or_else(|| format!("lease {id} was not renewed"))
    });
    Ok(())
}
