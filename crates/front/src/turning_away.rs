//! What a member still answers during an [outage](kvorum_member::core::outages).
//!
//! While the member looks dead, its ports stay open for probes and Prometheus. So it decides by what a client sends:
//!
//! | client | what it gets |
//! |---|---|
//! | gRPC | its connection is closed before the server's settings, so no library counts it as ready |
//! | gRPC with a [mark](diagnosis_mark) | the calls for operators, and the reason for all others |
//! | HTTP/1.1, which HTTPS clients fall back to | the pages, and the gateway's calls for operators |
//!
//! Any other request to the gateway has its connection closed, because clients such as Patroni go to the next member
//! only after a broken connection.

use std::io;
use std::time::Duration;

use http::header::{ORIGIN, UPGRADE};
use http::request::Parts;
use kvorum_api::{Code, EtcdError, GrpcMethod};
use kvorum_member::core::outages::{Outage, Outages};
use kvorum_net::diagnosis_mark::{self, Mark};
use rustix::net::RecvFlags;
use tokio::io::Interest;
use tokio::net::TcpStream;

use crate::transport::{Call, Status};

type M = GrpcMethod;

/// Whether a new connection has a mark for which a silent member serves it gRPC. `None` if its client sends nothing
/// within `time_max`, or gives up.
pub async fn is_for_operator(outages: &Outages, stream: &TcpStream, time_max: Duration) -> Option<bool> {
    let mark = wait_for_first_bytes(stream, |first| diagnosis_mark::is_complete(first).then(|| Mark::find_in(first)));
    Some(match tokio::time::timeout(time_max, mark).await.ok()?.ok()? {
        Some(Mark::Diagnosis) => true,
        Some(Mark::Inspection) => !outages.has(Outage::Starting),
        None => false,
    })
}

/// Waits until `recognize` finds something in the first bytes, and reads nothing. Fails when the client gives up, so
/// that its attempts do not use up the connections.
pub async fn wait_for_first_bytes<T>(stream: &TcpStream, recognize: impl Fn(&[u8]) -> Option<T>) -> io::Result<T> {
    loop {
        let is_closed = stream.ready(Interest::READABLE).await?.is_read_closed();
        let peeked = stream.try_io(Interest::READABLE, || {
            let mut first = [0; diagnosis_mark::FIRST_BYTES];
            let (count, _) = rustix::net::recv(stream, &mut first, RecvFlags::PEEK)?;
            // After `WouldBlock`, only new bytes wake this task.
            recognize(&first[..count]).ok_or_else(|| io::ErrorKind::WouldBlock.into())
        });
        if !peeked.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
            return peeked;
        }
        if is_closed {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}

/// Whether a silent member gives no response to a request for this method of the gateway. A web page such as the
/// console has no other member to try, so it learns the reason. Libraries for WebSockets name an origin too.
pub fn ignores_request(outages: &Outages, method: GrpcMethod, head: &Parts) -> bool {
    let is_from_page = head.headers.contains_key(ORIGIN) && !head.headers.contains_key(UPGRADE);
    !is_from_page && outages.first().is_some_and(|outage| !is_served_during(outage, method))
}

/// The status with which a call fails because of an outage, if it does.
pub fn refusal_during_outage(outages: &Outages, call: &Call) -> Option<Status> {
    let outage = outages.first().filter(|outage| !is_served_during(*outage, call.method))?;
    Some(match (outage, call.method) {
        // Clients repeat an unavailable call until its timeout, but no other member can take these calls: they are
        // about this member's database, or, as the list of alarms, are how tools test its health.
        (Outage::DamagedDatabase, M::Snapshot | M::Defragment | M::Hash | M::HashKv | M::Alarm) => {
            Status::new(Code::DataLoss, outage.text())
        }
        // After "no leader", Go's client would close a watch that requires none, instead of resuming it.
        (Outage::LostFiles | Outage::ReplacedCluster, method) if call.require_leader || !method.is_streaming() => {
            EtcdError::NoLeader.into()
        }
        _ => Status::new(Code::Unavailable, outage.text()),
    })
}

/// Whether an operator needs this method to see the member's state, to save its data or to replace it.
fn is_served_during(outage: Outage, method: GrpcMethod) -> bool {
    let is_needed = match outage {
        Outage::Starting => return is_served_at_start(method),
        Outage::DamagedDatabase => matches!(method, M::Authenticate | M::MemberList | M::MoveLeader),
        Outage::LostFiles => matches!(method, M::Authenticate | M::Snapshot),
        Outage::ReplacedCluster | Outage::Removed => method == M::Snapshot,
    };
    is_needed || method == M::HealthWatch || tells_state(method)
}

/// Whether a member serves this method before it is ready. Without a quorum it never gets ready, and its data may be
/// the last copy.
pub fn is_served_at_start(method: GrpcMethod) -> bool {
    is_diagnosis(method) || method == M::Snapshot
}

/// Whether `kvorumctl why` uses this method. These methods work before the member is ready, and accept a password
/// instead of a token.
pub fn is_diagnosis(method: GrpcMethod) -> bool {
    matches!(method, M::Report | M::Examine)
}

/// Whether a unary method only reports the member's status, health or diagnostics.
pub fn tells_state(method: GrpcMethod) -> bool {
    matches!(
        method,
        M::Status
            | M::HealthCheck
            | M::HealthList
            | M::Activity
            | M::SlowRequests
            | M::Diagnose
            | M::Examine
            | M::Report
    )
}
