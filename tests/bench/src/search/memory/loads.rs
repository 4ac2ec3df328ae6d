//! The loads that the search for memory mixes. A full store may refuse writes; every other error is a finding.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use kvorum_api::EtcdError;
use kvorum_api::etcdserverpb as pb;
use kvorum_base::random::{Random, mix};
use kvorum_testkit::client::{key_range, nested_reads, put, watch_all};
use kvorum_testkit::{Client, http, wait};
use tonic::Status;
use tonic::transport::Channel;

use super::calls::{STALL_TIME, connect, count_closed, creation, is_refusal, pick, unless_full, watch_many_times};
use super::fan_out::{FanOut, campaign_behind_large_value, observe_long_names};
use super::web_sockets::watch_by_web_sockets;

/// The lease of all keys that fill the store, if they have one.
const FILL_LEASE: i64 = 1;

/// How long a client of the fleet waits for its reply. After its connection was closed, it may not get another one.
const FLEET_TIMEOUT: Duration = Duration::from_secs(30);

/// The load generator needs 13 MB for each of the largest.
const NESTED_TXNS: usize = 30;

/// The keys with which the store is filled.
#[derive(Clone, Copy, Debug)]
pub struct Keys {
    key_bytes: usize,
    value_bytes: usize,
    has_lease: bool,
}

impl Keys {
    pub fn draw(random: &mut Random) -> Self {
        let key_bytes = pick(random, &[17, 70, 200, 520, 1_100, 9_000]);
        Self { key_bytes, value_bytes: pick(random, &[0, 50, key_bytes]), has_lease: random.chance(250) }
    }
}

#[derive(Clone, Copy, Debug)]
pub enum Load {
    /// Adds about `bytes_max` of keys and values. Without that, adds keys until they are refused, or some member's
    /// index has reached this share of its limit. A run sets `bytes_max`, so that etcd can get the same keys.
    Fill {
        percent: u32,
        bytes_max: Option<usize>,
    },
    Puts {
        connections: usize,
        calls: usize,
        bytes: usize,
    },
    /// A thousand clients put in a loop, until one of them has put a larger value. Beside a large index, not even
    /// their waiting calls fit. So they may get "too many requests", and their connections may be closed.
    Flood {
        bytes: usize,
    },
    /// Thousands of connected clients put one value each at the same time. Each is small enough to be sent unasked.
    /// Their connections may be closed.
    Fleet {
        connections: usize,
    },
    /// Reads of one value of a megabyte.
    Reads {
        connections: usize,
        calls: usize,
        is_stalled: bool,
    },
    /// Reads of about four megabytes of keys.
    Lists {
        connections: usize,
        is_stalled: bool,
    },
    /// Reads of 3 KB, whose clients do not take the replies.
    SmallReads {
        connections: usize,
        calls: usize,
    },
    /// Reads of the hundred newest among a sixteenth of the keys.
    Sorts {
        connections: usize,
    },
    /// Watches of the whole history, whose clients do not read.
    StalledWatches {
        connections: usize,
    },
    /// Watches that are never canceled, with more keys than a small member can hold. They may be refused, and their
    /// connections closed.
    LeakedWatches {
        connections: usize,
    },
    /// Clients that first connect, and then all open a watch over a WebSocket. The member may close their connections.
    WebSockets {
        connections: usize,
    },
    /// A burst of 1,000 lease grants.
    Grants {
        connections: usize,
    },
    /// Transactions, each with so many groups of 1,024 nested reads. They may be refused as too large.
    NestedTxns {
        connections: usize,
        groups: usize,
    },
    FanOut(FanOut),
    Candidates {
        connections: usize,
    },
    LongNames {
        connections: usize,
    },
    /// Lists the keys of the lease that fills the store, if there is one, and then deletes all keys.
    DeleteAll {
        watchers: usize,
    },
    /// Waits until a follower that was paused has caught up, so that it answers a linearizable read.
    CatchUp {
        member: usize,
    },
    /// Compacts, and waits until the cluster accepts writes again.
    Recover,
}

impl Load {
    pub fn draw(random: &mut Random) -> Self {
        let connections = pick(random, &[1, 10, 300]);
        let is_stalled = random.chance(500);
        match random.below(12) {
            0 if connections == 300 && is_stalled => Self::Fleet { connections: pick(random, &[3_000, 6_000]) },
            0 if is_stalled => Self::Puts { connections: 10 * connections, calls: 5_000, bytes: 900 },
            0 | 1 => Self::Puts { connections, calls: 300, bytes: pick(random, &[5_000, 60_000, 300_000, 1_000_000]) },
            2 => Self::Reads { connections, calls: 300, is_stalled },
            3 => Self::Lists { connections: connections.min(100), is_stalled },
            4 if is_stalled => Self::NestedTxns { connections, groups: pick(random, &[2, 14, 64]) },
            4 => Self::LeakedWatches { connections },
            5 if is_stalled && connections == 10 => Self::LongNames { connections },
            5 if is_stalled => Self::Candidates { connections },
            5 => Self::Grants { connections },
            6 if is_stalled => Self::Flood { bytes: pick(random, &[10_000, 100_000]) },
            6 => Self::Sorts { connections: connections.min(20) },
            7 if is_stalled => Self::SmallReads { connections: 2_600, calls: 13_000 },
            7 => Self::SmallReads { connections, calls: 100_000 },
            8 if is_stalled => Self::WebSockets { connections: 12 * connections },
            8 => Self::StalledWatches { connections },
            _ => Self::FanOut(FanOut::draw(random)),
        }
    }

    pub async fn run(&mut self, urls: &[String], member: usize, keys: Keys) -> Result<(), Status> {
        let url = &urls[member];
        let client = Client::new(url);
        let all_keys = pb::RangeRequest { range_end: "l".into(), ..key_range("k") };
        let result = match *self {
            Self::Fill { percent, ref mut bytes_max } => {
                let wanted_bytes = bytes_max.replace(0);
                let is_enough = |added_bytes| {
                    *bytes_max = Some(added_bytes);
                    let is_filled = |url: &String| index_percent(url) >= Some(percent.into());
                    wanted_bytes.map_or_else(|| percent <= 100 && urls.iter().any(is_filled), |max| added_bytes >= max)
                };
                fill(&client, keys, percent, is_enough).await
            }
            Self::Puts { connections, calls, bytes } => {
                let clients = Vec::from_iter((0..connections).map(|_| Client::new(url)));
                let request = put("overwritten", vec![b'v'; bytes]);
                try_join_all(clients.iter().cycle().take(calls).map(|one| one.try_put(request.clone()))).await.map(drop)
            }
            Self::Flood { bytes } => flood(url, bytes).await,
            Self::Fleet { connections } => put_from_fleet(url, connections).await,
            Self::Reads { connections, calls, is_stalled } => {
                read(connect(url, connections, is_stalled), calls, key_range("large"), is_stalled).await
            }
            Self::Lists { connections, is_stalled } => {
                let page =
                    pb::RangeRequest { limit: 4_000_000 / (keys.key_bytes + keys.value_bytes) as i64, ..all_keys };
                read(connect(url, connections, is_stalled), connections, page, is_stalled).await
            }
            Self::SmallReads { connections, calls } => {
                read(connect(url, connections, true), calls, key_range("small"), true).await
            }
            Self::Sorts { connections } => {
                let mut newest = pb::RangeRequest { range_end: "k1".into(), limit: 100, ..all_keys };
                newest.set_sort_target(pb::range_request::SortTarget::Mod);
                newest.set_sort_order(pb::range_request::SortOrder::Descend);
                read(connect(url, connections, false), 20, newest, false).await
            }
            Self::StalledWatches { connections } => watch_without_reading(url, connections, 1).await,
            Self::LeakedWatches { connections } => leak_watches(url, connections).await,
            Self::WebSockets { connections } => watch_by_web_sockets(url, connections).await,
            Self::Grants { connections } => {
                let clients = Vec::from_iter((0..connections).map(|_| Client::new(url)));
                let grant = async |one: &Client| one.lease().lease_grant(pb::LeaseGrantRequest { ttl: 5, id: 0 }).await;
                try_join_all(clients.iter().cycle().take(1_000).map(grant)).await.map(drop)
            }
            Self::NestedTxns { connections, groups } => send_nested_txns(url, connections, groups).await,
            Self::FanOut(fan_out) => fan_out.run(url).await,
            Self::Candidates { connections } => campaign_behind_large_value(url, connections).await,
            Self::LongNames { connections } => observe_long_names(url, connections).await,
            Self::DeleteAll { watchers } => {
                let list = pb::LeaseTimeToLiveRequest { id: FILL_LEASE, keys: true };
                client.lease().max_decoding_message_size(usize::MAX).lease_time_to_live(list).await?;

                let all = pb::DeleteRangeRequest { key: all_keys.key, range_end: all_keys.range_end, prev_kv: false };
                let deleted = client.kv().delete_range(all).await?.into_inner();
                watch_without_reading(url, watchers, deleted.header.unwrap_or_default().revision).await
            }
            Self::CatchUp { member } => {
                let read = async || Client::new(&urls[member]).kv().range(key_range("quiet")).await;
                wait::try_until("it has caught up", wait::LONG, read).await.map(drop).map_err(Status::unknown)
            }
            Self::Recover => return recover(&client).await,
        };
        result.or_else(unless_full)
    }
}

/// How much of its limit a member's index takes.
fn index_percent(url: &str) -> Option<f64> {
    let page = http::read_body(&mut http::try_begin(url, "GET", "/metrics", "").ok()?.1);
    let metric = |name| http::metric_in(&page, name);
    Some(100.0 * metric("kvorum_memory_index_bytes")? / metric("kvorum_memory_index_limit_bytes")?)
}

/// Adds keys until `is_enough` accepts the number of added bytes. Each `series` has other keys.
async fn fill(
    client: &Client,
    keys: Keys,
    series: u32,
    mut is_enough: impl FnMut(usize) -> bool,
) -> Result<(), Status> {
    client.try_put(put("large", vec![b'v'; 1_000_000])).await?;
    client.try_put(put("quiet", vec![b'v'; 30_000])).await?;
    client.try_put(put("small", vec![b'v'; 3_000])).await?;
    let lease = if keys.has_lease { FILL_LEASE } else { 0 };
    let times = pb::LeaseTimeToLiveRequest { id: FILL_LEASE, keys: false };
    if keys.has_lease && client.lease().lease_time_to_live(times).await?.into_inner().ttl < 0 {
        client.lease().lease_grant(pb::LeaseGrantRequest { ttl: 3_600, id: FILL_LEASE }).await?;
    }

    let mut operations = (u64::from(series) << 32..).map(|number| {
        let mut key = format!("k{:016x}", mix(number)).into_bytes();
        key.resize(keys.key_bytes, b'k');
        let put =
            pb::PutRequest { key: key.into(), value: vec![0; keys.value_bytes].into(), lease, ..Default::default() };
        pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) }
    });

    let batch = (400_000 / (keys.key_bytes + keys.value_bytes)).min(1_000);
    let mut added_bytes = 0;
    while !is_enough(added_bytes) {
        let txns = [(); 8]
            .map(|()| pb::TxnRequest { success: operations.by_ref().take(batch).collect(), ..Default::default() });
        added_bytes += txns.len() * batch * (keys.key_bytes + keys.value_bytes);
        try_join_all(txns.map(async |txn| client.kv().txn(txn).await)).await?;
    }
    Ok(())
}

/// Fails if the larger put waits for three rounds of the flood.
async fn flood(url: &str, bytes: usize) -> Result<(), Status> {
    const CLIENTS: usize = 1_000;
    let request = put("overwritten", vec![b'v'; bytes]);
    let answered = Cell::new(0);
    let is_over = Cell::new(false);

    let put_in_a_loop = async |_| {
        let client = Client::new(url);
        while !is_over.get() {
            client.try_put(request.clone()).await?;
            answered.update(|count| count + 1);
            if answered.get() == CLIENTS / 2 {
                let larger = client.try_put(put("overwritten", vec![b'v'; 4 * bytes])).await;
                is_over.set(true);
                larger?;
            } else if answered.get() > CLIENTS / 2 + 3 * CLIENTS && !is_over.get() {
                return Err(Status::deadline_exceeded("the flood starves a larger put"));
            }
        }
        Ok(())
    };
    let mut ended = join_all((0..CLIENTS).map(put_in_a_loop)).await;

    let refused = ended.extract_if(.., |result| result.as_ref().is_err_and(is_refusal)).count();
    let closed = count_closed(ended)?;
    println!("    of {CLIENTS} clients of the flood, {refused} were refused and {closed} closed");
    Ok(())
}

async fn put_from_fleet(url: &str, connections: usize) -> Result<(), Status> {
    let connect = async |_| {
        let client = Client::new(url);
        tokio::time::timeout(STALL_TIME, client.kv().range(key_range("none"))).await.ok()?.ok()?;
        Some(client)
    };
    let mut clients = Vec::new();
    while clients.len() < connections {
        let before = clients.len();
        clients.extend(join_all((0..100).map(connect)).await.into_iter().flatten());
        // The member need not accept all connections.
        if clients.len() == before {
            break;
        }
    }
    if clients.is_empty() {
        return Err(Status::unavailable("no client could connect"));
    }

    let request = put("overwritten", vec![b'v'; 60_000]);
    let puts = clients.iter().map(|client| tokio::time::timeout(FLEET_TIMEOUT, client.try_put(request.clone())));
    let ended = Vec::from_iter(join_all(puts).await.into_iter().flatten());
    let late = clients.len() - ended.len();
    let closed = count_closed(ended)?;
    println!("    of {} connected clients of the fleet, {closed} were closed and {late} got no reply", clients.len());
    Ok(())
}

async fn read(channels: Vec<Channel>, calls: usize, request: pb::RangeRequest, is_stalled: bool) -> Result<(), Status> {
    let reads = try_join_all(channels.iter().cycle().take(calls).map(async |channel| {
        let mut client = pb::kv_client::KvClient::new(channel.clone()).max_decoding_message_size(usize::MAX);
        client.range(request.clone()).await.map(drop)
    }));
    match tokio::time::timeout(if is_stalled { STALL_TIME } else { wait::LONG }, reads).await {
        _ if is_stalled => Ok(()),
        Ok(read) => read.map(drop),
        Err(_) => Err(Status::deadline_exceeded("no reply")),
    }
}

async fn watch_without_reading(url: &str, connections: usize, start_revision: i64) -> Result<(), Status> {
    let request = creation(pb::WatchCreateRequest { start_revision, prev_kv: true, ..watch_all() });
    let _unread = try_join_all(connect(url, connections, false).into_iter().map(async |channel| {
        pb::watch_client::WatchClient::new(channel).watch(tokio_stream::once(request.clone())).await
    }))
    .await?;
    tokio::time::sleep(STALL_TIME).await;
    Ok(())
}

async fn leak_watches(url: &str, connections: usize) -> Result<(), Status> {
    let watch = pb::WatchCreateRequest { key: vec![b'w'; 2_000].into(), ..Default::default() };
    let leak = |channel| watch_many_times(channel, watch.clone(), 120_000 / connections);
    let leaked = join_all(connect(url, connections, false).into_iter().map(leak)).await;
    tokio::time::sleep(STALL_TIME).await;

    let closed = count_closed(leaked)?;
    if closed > 0 {
        println!("    {closed} connections with leaked watches were closed");
    }
    Ok(())
}

async fn send_nested_txns(url: &str, connections: usize, groups: usize) -> Result<(), Status> {
    let (clients, txn) = (Vec::from_iter((0..connections).map(|_| Client::new(url))), nested_reads(groups));
    let send = async |client: &Client| match client.kv().txn(txn.clone()).await {
        Err(status) if status.message() != EtcdError::RequestTooLarge.text() => Err(status),
        _ => Ok(()),
    };
    try_join_all(clients.iter().cycle().take(NESTED_TXNS).map(send)).await.map(drop)
}

async fn recover(client: &Client) -> Result<(), Status> {
    let now = client.kv().range(key_range("large")).await?.into_inner().header.unwrap_or_default();
    client.compact(now.revision, true).await?;
    for _ in 0..3 {
        let write = async || client.try_put(put("large", "")).await;
        wait::try_until("writes resume", wait::LONG, write).await.map_err(Status::unknown)?;
    }
    Ok(())
}
