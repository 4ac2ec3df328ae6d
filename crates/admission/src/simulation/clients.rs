//! The clients of a mix: its floods, a quiet client with small calls, and a client with one large call.

use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::Fault;
use super::calls::{Connection, Failure};
use super::member::Member;
use super::mix::{Call, Flood};
use crate::parameters::STALL_TIME_MAX;

/// The floods end after this time at the latest.
const FLOOD_TIME_MAX: Duration = Duration::from_secs(21);

/// The longest wait for one large grant: the holders may stall, and so may two calls whose turns come first.
const LARGE_WAIT_MAX: Duration = STALL_TIME_MAX.saturating_mul(4);

const QUIET_INTERVAL: Duration = Duration::from_millis(100);

/// The memory of the quiet client's 300 watchers.
const QUIET_WATCHER_BYTES: usize = 120_000;

/// With more clients that leak watches, each may hold as little as the quiet client, and the member cannot tell them
/// apart.
const LEAKING_CLIENTS_MAX: usize = 10;

/// The quiet client's writes may be slow for this long in total, while the log's window shrinks.
const SLOW_WRITES_TIME_MAX: Duration = Duration::from_secs(2);

/// The addresses of the clients that are not part of a flood.
const QUIET_ADDRESS: u8 = 100;
const LARGE_ADDRESS: u8 = 101;

pub(super) async fn run(member: &Rc<Member>) {
    let quiet = Connection::open(member, QUIET_ADDRESS, Duration::ZERO, false).await;
    let large = Connection::open(member, LARGE_ADDRESS, Duration::ZERO, false).await;
    let late = Connection::open(member, QUIET_ADDRESS, Duration::ZERO, false).await;
    let watched = quiet.call(Call::Watch { bytes: QUIET_WATCHER_BYTES }).await;
    member.check(watched.is_ok(), Fault::QuietClientFailed);

    let put = large.call(Call::Put { bytes: 1_400_000, growth: 0 }).await;
    member
        .check(put.is_ok() && large.further_round_trips.get() <= 1 && large.waits.get() == 0, Fault::IdleMemberIsSlow);

    member.disk_stall_end.set(Some(Instant::now() + member.mix.machine.disk_stall));
    let floods = async {
        let mut connections = JoinSet::new();
        for (address, flood) in (0..).zip(&member.mix.floods) {
            (0..flood.connections)
                .for_each(|_| drop(connections.spawn_local(flood_from(Rc::clone(member), address, *flood))));
        }
        member.have_floods_ended.set(timeout(FLOOD_TIME_MAX, connections.join_all()).await.is_ok());
    };
    tokio::select! {
        biased;
        _ = quiet.account.until_closed() => member.check(false, Fault::QuietClientFailed),
        () = call_quietly(member, &quiet) => {}
        _ = async { tokio::join!(biased; floods, call_once(member, &large), watch_late(member, &late)) } => {}
    }
}

/// Connects, and calls. A client whose connection is closed connects once more.
async fn flood_from(member: Rc<Member>, address: u8, flood: Flood) {
    sleep(flood.delay).await;
    let may_fail = !member.mix.is_ordinary();
    for _ in 0..2 {
        let connection = Connection::open(&member, address, flood.round_trip, flood.is_stalled).await;
        let call_in_a_loop = async |_| {
            for _ in 0..flood.rounds {
                let result = connection.call(flood.call).await;
                member.has_refused.update(|has_refused| has_refused || result.is_err());
                if result == Err(Failure::TooManyRequests) {
                    member.rejected_floods.borrow_mut().insert(address);
                    member.check(may_fail, Fault::OrdinaryLoadFailed);
                }
            }
        };
        let calls = async {
            join_all((0..flood.streams).map(call_in_a_loop)).await;
            if let Call::Watch { .. } = flood.call {
                sleep(STALL_TIME_MAX).await;
            }
        };
        tokio::select! {
            biased;
            _ = connection.account.until_closed() => {
                member.has_refused.set(true);
                member.check(!member.mix.is_orderly(), Fault::NeedlessClosing);
            }
            () = calls => return,
        }
    }
}

async fn call_quietly(member: &Member, connection: &Connection) {
    let machine = &member.mix.machine;
    let mut slow_time = Duration::ZERO;
    loop {
        let read = connection.call(Call::Get { bytes: 10_000 }).await;

        let written = connection.call(Call::Put { bytes: 300, growth: 0 }).await;
        let in_log = connection.time_in_log.take();
        if in_log > 10 * machine.sync_time + 2 * QUIET_INTERVAL && member.mix.has_steady_log() {
            slow_time += in_log;
        }

        member.check(read.is_ok() && written != Err(Failure::TooManyRequests), Fault::QuietClientFailed);
        member.check(connection.waits.get() == 0, Fault::SmallCallWaited);
        member.check(slow_time <= SLOW_WRITES_TIME_MAX, Fault::LogIsLong);
        sleep(QUIET_INTERVAL).await;
    }
}

/// Reads one value of the size that the first flood moves, while that flood runs.
async fn call_once(member: &Member, connection: &Connection) {
    let flood = member.mix.floods[0];
    let (Call::Put { bytes, .. } | Call::Get { bytes }) = flood.call else { return };
    sleep(flood.delay + flood.round_trip + QUIET_INTERVAL).await;

    // Each of those holders may first send the rest of its request.
    let grant = connection.account.grant(crate::Pool::Memory, bytes);
    let granted = timeout(LARGE_WAIT_MAX + 2 * flood.round_trip, grant).await;
    member.check(granted.is_ok(), Fault::LargeCallStarved);
    member.check(!connection.account.is_full(), Fault::RejectedForGrant);
}

/// Opens a quiet client's watches once the floods have taken theirs. Among a crowd of such clients, it may be rejected.
async fn watch_late(member: &Member, connection: &Connection) {
    let is_crowd = |flood: &Flood| matches!(flood.call, Call::Watch { .. }) && flood.connections > LEAKING_CLIENTS_MAX;
    if member.mix.floods.iter().any(is_crowd) {
        return;
    }
    sleep(STALL_TIME_MAX / 2).await;
    let watched = connection.call(Call::Watch { bytes: QUIET_WATCHER_BYTES }).await;
    member.check(watched.is_ok() || member.budget.is_kill_near(), Fault::QuietClientFailed);
}
