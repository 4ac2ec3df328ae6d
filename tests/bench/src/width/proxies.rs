//! The gRPC proxy and the TCP gateway, each in front of a member of its own program. Only the proxy's time counts.

use kvorum_api::GrpcMethod::Range;
use kvorum_api::etcdserverpb::{RangeRequest, WatchCreateRequest};
use kvorum_testkit::process::Proxy;

use super::calls::{Calls, prefix};
use super::data::STORED;
use super::session::{Run, Session, text};
use super::table::{Bar, Side, grows, same};
use super::watches::{self, Stream, WATCHED};
use super::{connections, leases, reads, writes};

pub fn measure(run: &Run) -> Result<(), String> {
    let (_server, member) = run.start_filled()?;
    let data = run.data;
    let start = |subcommand, label| -> Result<(Proxy, Session), String> {
        let proxy = Proxy::start(&run.program.path, subcommand, &[&member.address.to_string()], &[])?;
        let session = run.connect(label, proxy.process_id(), proxy.address().parse().map_err(text)?)?;
        session.reads(reads::basic(data, &RangeRequest::default()));
        connections::connect(&session, session.address, None);
        Ok((proxy, session))
    };
    start("gateway", "TCP gateway: ")?;
    let (_proxy, session) = start("grpc-proxy", "gRPC proxy: ")?;

    let mut stream = Stream::open(&session)?;
    let history = WatchCreateRequest { start_revision: 1, ..watches::watch(prefix(STORED)) };
    session.repeated(grows("watch catch-up of N events"), 1, || stream.catch_up(&history, data.keys));

    // The proxy caches serializable reads, and each write must find the cached ranges that it changes.
    let serializable = RangeRequest { serializable: true, ..Default::default() };
    Session { label: "gRPC proxy: serializable ", ..session.clone() }.reads(reads::basic(data, &serializable));
    let cached =
        (0..data.keys / 10).map(|number| RangeRequest { serializable: true, ..prefix(&data.key("/c", number)) });
    session.send(&Calls::each(Range, cached).returning(0).concurrent())?;
    Session { label: "gRPC proxy with N/10 cached ranges: ", ..session.clone() }.writes(writes::basic(data));

    watches::many(&session, "N/20 watchers of keys", data.keys / 20, |number| data.get(WATCHED, number))?;
    watches::fan_out(&session)?;

    // etcd's proxy renews a lease on its own schedule, and holds back a client's keep-alive until then.
    if run.side == Side::Kvorum {
        member.send(&leases::grant(1))?;
        leases::keep_alive(&session, same("lease keep-alive").bar(Bar::GrowthOnly), 1)?;
    }
    Ok(())
}
