//! Keeps a member's *outlook* up to date: its *reserves*, which are resources that may run out, such as disk space,
//! quota or connections, and its *incidents* of the last hour, such as a time without a leader.
//!
//! Two threads do this. [`Observer`] reads only memory, so it can record a disk stall while the stall lasts. [`Files`]
//! does everything that may wait for a disk. That thread holds no reference to the core, and a stop does not wait for
//! its measurements.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use kvorum_api::etcdserverpb::AlarmType;
use kvorum_api::kvorumpb::{Reserve, incident, reserve::Kind};
use kvorum_api::{EtcdError, MemberId};
use kvorum_base::golang::quote;
use kvorum_base::ids::to_hex;
use kvorum_base::units;
use kvorum_disk::LmdbBackend;
use kvorum_disk::lmdb::SHRINK_SPARE_BYTES;
use kvorum_node::PeerProgress;
use kvorum_replica::stalls::Stuck;
use kvorum_telemetry::activity::failures::MESSAGE_TOO_LARGE;
use kvorum_telemetry::findings::words;
use kvorum_telemetry::outlook::certificates::SecurePorts;
use kvorum_telemetry::outlook::forecast::{BoundedDatabase, Forecast};
use kvorum_telemetry::outlook::journal::Journal;
use kvorum_telemetry::outlook::others::Follower;
use kvorum_telemetry::outlook::reserves::{self, reserve};
use kvorum_telemetry::outlook::system::System;
use kvorum_telemetry::outlook::{Measured, OutlookRecords, before, label};
use kvorum_telemetry::unix_now;
use parking_lot::Mutex;
use rustix::process::{Resource, getrlimit};

use crate::core::Core;
use crate::core::reclaim_state::LiveData;
use crate::replication::PeerBridge;

/// How often the observer looks for incidents.
const TICK: Duration = Duration::from_secs(1);
/// How often the resources that may run out, such as disk space, are measured.
pub const MEASURING_INTERVAL: Duration = Duration::from_secs(2);

/// If the last measurement of disks, memory and certificates is older than this, they are reported as unchecked.
const MEASUREMENT_AGE_MAX: Duration = Duration::from_secs(30);

/// If the observer wakes this late, it was not running itself. It then restarts its timers for a stalled commit and a
/// missing leader, because it knows nothing about the time in between.
const LATE_TICK_MIN: Duration = Duration::from_secs(5);

/// A backend commit that runs for at least this long is recorded as a disk stall.
const COMMIT_STALL_MIN: Duration = Duration::from_secs(10);

/// How long a member may be without a leader before that is an incident, in two cases in which it waits for other
/// members: after its own restart, and while a newly added voter has not started.
const STARTING_TIME_MAX: Duration = Duration::from_secs(60);

const SIZE_ERRORS: &[&str] = &[EtcdError::RequestTooLarge.text(), EtcdError::TooManyOps.text(), MESSAGE_TOO_LARGE];

/// The name under which the disk of the database appears among the resources that may run out.
pub const DATA_DISK: &str = "--data-dir";

/// The part of the member's self-monitoring that uses the file system: it measures disks, memory and certificates, and
/// saves the incidents of the last hour.
pub struct Files {
    pub system: System,
    pub ports: SecurePorts,
    pub records: Arc<OutlookRecords>,
    pub journal: Mutex<Journal>,
    /// The last measurement, and when it was made.
    pub measured: Mutex<(Measured, Instant)>,
}

impl Files {
    /// Measures periodically, until the sender of `stop` is dropped.
    pub fn run(&self, stop: &Receiver<()>) {
        while stop.recv_timeout(MEASURING_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            self.update();
        }
    }

    pub fn update(&self) {
        let saved = self.journal.lock().save(&self.records.incidents);
        let mut measured = self.system.measure();
        measured.reserves.extend(self.ports.measure(unix_now() / 1000));
        measured.unchecked.extend(saved.err().map(|error| format!("incidents before its last start: {error}")));
        *self.measured.lock() = (measured, Instant::now());
    }

    /// Records that the member has stopped.
    pub fn close(&self, failure: Option<&str>) {
        self.journal.lock().close(&self.records.incidents, unix_now(), failure);
    }
}

/// The configured limits against which the use of connections, watchers and buffers is measured.
pub struct Limits {
    pub client_connections: usize,
    pub thread_watchers: usize,
    pub thread_buffer_bytes: usize,
}

/// The part of the member's self-monitoring that reads only memory: it records incidents, and evaluates all resources
/// that may run out (reserves).
pub struct Observer {
    pub core: Arc<Core>,
    pub backend: Arc<LmdbBackend>,
    pub bridge: Arc<PeerBridge>,
    pub files: Arc<Files>,
    pub limits: Limits,
    /// Whether the member has run before. For a new member, the wait for its first leader is never an incident.
    pub is_restart: bool,
    pub seen: Seen,
}

/// What the observer remembers between two ticks.
#[derive(Default)]
pub struct Seen {
    forecast: Forecast,
    leaderless_since: Option<Instant>,
    /// The number of the running commit, and when it was first seen.
    commit: Option<(u64, Instant)>,
    /// The last leader that this member knew.
    leader: Option<MemberId>,
    is_leading: bool,
    /// The Unix time in milliseconds at which the observer noticed that this member had stopped leading.
    led_until: Option<i64>,
    /// The largest key prefixes when the current NOSPACE alarm was raised.
    largest_at_alarm: Option<String>,
    /// The count of unplanned leader changes at the last tick.
    leader_changes: u64,
    /// The count of requests that were refused for overload, at the last tick.
    overload_refusals: u64,
    /// The count of requests that were refused as too large, at the last tick.
    size_refusals: u64,
}

impl Observer {
    /// Runs until the member stops.
    pub fn run(mut self) {
        let mut ticked = Instant::now();
        let mut judged = ticked;
        while self.core.lifecycle.sleep(TICK) {
            let late = std::mem::replace(&mut ticked, Instant::now()).elapsed().saturating_sub(TICK);
            if late >= LATE_TICK_MIN {
                self.seen.commit = None;
                self.seen.leaderless_since = None;
            }

            self.record_states();
            self.record_alarm();
            self.record_leader();
            self.record_counters();
            self.record_followers();
            self.files.records.revision_times.lock().record(self.core.now(), self.core.reader.revision());
            if judged.elapsed() >= MEASURING_INTERVAL {
                judged = ticked;
                self.judge_reserves();
            }
        }
    }

    /// Records an incident while the member has no leader for too long, and while its disk is stalled.
    fn record_states(&mut self) {
        let Self { core, seen, .. } = self;
        let now = unix_now();
        seen.leaderless_since = (core.leader().is_none()).then(|| seen.leaderless_since.unwrap_or_else(Instant::now));
        let is_joining =
            core.reader.members().members.values().any(|member| !member.is_learner && member.name.is_empty());
        let tolerated = match core.metrics.leader_changes_seen_total.value() {
            0 if self.is_restart => STARTING_TIME_MAX,
            0 => Duration::MAX,
            _ if is_joining => STARTING_TIME_MAX,
            // An ordinary election takes up to two timeouts.
            _ => 2 * core.config.cluster.election_timeout,
        };
        let leaderless = seen.leaderless_since.map(|since| since.elapsed()).filter(|time| *time > tolerated);

        let same_commit = |number| seen.commit.filter(|(seen, _)| *seen == number).unwrap_or((number, Instant::now()));
        seen.commit = core.backend.running_commit().map(same_commit);
        let committing = seen.commit.map(|(_, since)| since.elapsed()).filter(|time| *time >= COMMIT_STALL_MIN);
        let stall = match core.raft().stuck() {
            Some(Stuck::Log) => {
                Some((core.config.request_timeout / 2, "a write to the write-ahead log did not complete"))
            }
            _ => committing.map(|time| (time, "a commit of the database did not complete")),
        };

        let unreachable = leaderless.and_then(|_| core.peers.unreachable(&core.reader.members()));
        let reason = unreachable.map_or(String::new(), |members| format!("it did not reach {members}"));
        let mut incidents = self.files.records.incidents.lock();
        incidents.observe(incident::Kind::NoLeader, now, leaderless.map(|time| (before(now, time), &*reason)));
        incidents.observe(incident::Kind::DiskStall, now, stall.map(|(time, detail)| (before(now, time), detail)));
        incidents.forget_old(now);
    }

    /// Records an incident while an alarm is active.
    ///
    /// During the alarm, the incident's reason is only the alarm's name, because the alarm's finding names the
    /// largest key prefixes. They are added to the incident when a NOSPACE alarm ends.
    fn record_alarm(&mut self) {
        let records = &self.files.records;
        let now = unix_now();
        let alarm = self.core.reader.alarms().first().map(|alarm| alarm.alarm());
        if alarm == Some(AlarmType::Nospace) && self.seen.largest_at_alarm.is_none() {
            self.seen.largest_at_alarm = words::largest(&records.largest_prefixes.lock());
        }
        let mut incidents = records.incidents.lock();
        if let Some(largest) = self.seen.largest_at_alarm.take_if(|_| alarm.is_none()) {
            incidents.observe(incident::Kind::Alarm, now, Some((now, &format!("NOSPACE, when {largest}"))));
        }
        incidents.observe(incident::Kind::Alarm, now, alarm.map(|alarm| (now, alarm.as_str_name())));
    }

    /// Records each unplanned election, with the leader that it replaced, and a long fsync that may have caused an
    /// election.
    fn record_leader(&mut self) {
        let Self { core, seen, files, .. } = self;
        let now = unix_now();
        let leader = core.leader();
        let is_leading = leader == Some(core.config.member_id);
        if std::mem::replace(&mut seen.is_leading, is_leading) && !is_leading {
            seen.led_until = Some(now);
        }
        files.records.judge_long_sync(now, seen.led_until);

        // The first leader that this process sees does not count as a change of leader. A learner does not vote, so it
        // cannot tell a handover from an election.
        let changes = increase(&mut seen.leader_changes, core.status.unplanned_elections().saturating_sub(1));
        let elections = if core.status.is_learner() { 0 } else { changes };
        for _ in 0..elections {
            let detail = seen.leader.map_or(String::new(), |former| describe_former_leader(core, former));
            files.records.incidents.lock().add(incident::Kind::LeaderChange, (now, now), &detail);
        }
        seen.leader = leader.or(seen.leader);
    }

    fn record_followers(&self) {
        let core = &self.core;
        let commit_index = core.status.commit_index();
        let progress = core.raft().consensus().progress();
        let follower = |peer: &PeerProgress| Follower {
            member_id: peer.member_id,
            matched_index: peer.matched,
            needs_database: peer.in_snapshot,
            is_connected: core.peers.up_milliseconds(peer.member_id).is_some(),
        };
        let followers: Vec<Follower> =
            progress.iter().filter(|peer| peer.member_id != core.config.member_id).map(follower).collect();
        self.files.records.others.lock().observe(core.now(), commit_index, followers.into_iter());
    }

    /// Records incidents for refused requests, connections from other clusters, and failed TLS handshakes.
    fn record_counters(&mut self) {
        let Self { core, seen, files, .. } = self;
        let ports = &files.ports;
        let now = unix_now();
        let overloads = increase(&mut seen.overload_refusals, core.metrics.overload_refusals_total.value());
        let too_large = increase(&mut seen.size_refusals, core.metrics.size_refusals_total.value());
        record_refusals(core, incident::Kind::Overload, overloads, &[EtcdError::RequestTooManyRequests.text()]);
        record_refusals(core, incident::Kind::LargeRequests, too_large, SIZE_ERRORS);

        let strangers = self.bridge.transport().map(|transport| transport.foreign_callers()).unwrap_or_default();
        let mut incidents = files.records.incidents.lock();
        if let Some(stranger) = strangers.first() {
            let detail = format!("{} of cluster {}", quote(&*stranger.peer_urls), to_hex(stranger.cluster_id));
            incidents.add_refusals(incident::Kind::Stranger, now, 1, &detail);
        }

        let clients = ports.clients.iter().map(|port| (incident::Kind::ClientTls, port));
        for (kind, port) in clients.chain(ports.peers.iter().map(|port| (incident::Kind::PeerTls, port))) {
            let (count, reason) = port.take_failures();
            incidents.add_refusals(kind, now, count, &reason);
        }
    }

    /// Publishes the use of all resources that may run out (reserves), each with a forecast of when it runs out.
    ///
    /// Disks, memory and certificates come from the last measurement of [`Files`]; the rest is known in memory.
    pub fn judge_reserves(&mut self) {
        let (mut measured, at) = self.files.measured.lock().clone();
        if at.elapsed() > MEASUREMENT_AGE_MAX {
            let age = units::time(at.elapsed());
            measured.unchecked.push(format!("disks, memory and certificates: the last measurement is {age} old"));
        }

        let of_database = self.database_reserves(&measured.reserves);
        measured.reserves.extend(of_database.into_iter().chain(self.client_reserves()).chain(self.memory_reserves()));
        measured.reserves.extend(self.core.archive.iter().map(|archive| archive.reserve()));
        let database = self.core.quota().bytes().map(|quota_bytes| BoundedDatabase {
            disk: DATA_DISK,
            file_bytes: self.core.backend.file_bytes(),
            quota_bytes,
        });
        self.seen.forecast.update((self.core.now().as_millis() / 1000).cast_signed(), &mut measured.reserves, database);

        // Record a shortage if a resource is used up, except for the quota, which has its own alarm. A small rest
        // counts as used up: each port sets aside a slot for its next connection, so the connection limit is never
        // quite reached.
        let is_used_up = |one: &&Reserve| {
            let rest = (one.margin / 50).max(2).min(one.margin);
            reserves::is_consumed(one) && one.kind() != Kind::Quota && reserves::left(one) <= rest
        };
        let shortage = measured.reserves.iter().find(is_used_up);
        let shortage = shortage.map(|one| format!("{} ({})", label(one.kind().as_str_name()), one.name));
        let records = &self.files.records;
        let now = unix_now();
        records.incidents.lock().observe(incident::Kind::Shortage, now, shortage.as_deref().map(|what| (now, what)));
        *records.measured.lock() = measured;
    }

    /// The data that count against the quota and the memory for keys. With `--auto-reclaim`, history gives way.
    fn lasting_data(&self) -> LiveData {
        let core = &self.core;
        if core.config.store.auto_reclaim {
            return *core.quota_alarm.reclaim.live.lock();
        }
        LiveData { database_bytes: core.backend.in_use_bytes(), index_bytes: core.budget.lasting_index_bytes() }
    }

    fn database_reserves(&self, measured: &[Reserve]) -> Vec<Reserve> {
        let sizes = &self.core.backend;
        let quota = self.core.quota().bytes();
        let database = self.backend.generation();
        let file = |name, limit| reserve(Kind::DatabaseFile, name, sizes.file_bytes(), limit);
        let mut all = vec![file("address space", database.map_bytes())];
        all.extend(getrlimit(Resource::Fsize).current.map(|limit| file("ulimit -f", limit)));
        all.extend(quota.map(|quota| Reserve {
            detail: self.core.quota().memory_bytes().map_or("", |_| reserves::LIMITED_BY_MEMORY).to_owned(),
            ..reserve(Kind::Quota, reserves::QUOTA, self.lasting_data().database_bytes, quota)
        }));

        if let Some(disk) = measured.iter().find(|one| one.kind() == Kind::DiskSpace && one.name == DATA_DISK) {
            let room = |kind, needed, bytes: i64, detail: &str| Reserve {
                detail: detail.to_owned(),
                margin: 0,
                ..reserve(kind, DATA_DISK, needed, bytes.unsigned_abs())
            };
            all.extend(quota.map(|quota| room(Kind::DiskForQuota, quota, disk.limit, "in total")));
            // Skip the room for a second copy during a defragmentation, whose copy already occupies that room.
            if self.core.metrics.defrag_inflight.value() == 0 {
                all.push(room(
                    Kind::DiskForCopy,
                    database.page_bytes() + SHRINK_SPARE_BYTES,
                    reserves::left(disk),
                    "free",
                ));
            }
        }
        all
    }

    fn memory_reserves(&self) -> Vec<Reserve> {
        let budget = &self.core.budget;
        let waiting = budget.waiting_calls();
        let size = |bytes: usize| units::size(bytes as u64);
        let connection = budget.reports().map(|report| report.holder).max();
        let detail = match (budget.holding_address(), budget.waiting_address(), connection) {
            (Some((holder, bytes)), Some((waiter, _)), _) => {
                format!("{holder} holds {}, and {waiting} calls wait, most from {waiter}", size(bytes))
            }
            (_, _, Some((bytes @ 1.., Some(client)))) => format!("{client} holds {}", size(bytes)),
            _ => String::new(),
        };

        let of_calls = |name, used: usize, limit: usize| Reserve {
            detail: detail.clone(),
            ..reserve(Kind::Buffers, name, used as u64, limit as u64)
        };

        // While calls are starved, nothing is left for them, although the calls that wait could hold more.
        let capacity = if budget.is_starved() { budget.call_bytes() } else { budget.capacity() };
        let fullest = budget.reports().map(|report| report.bytes).max().unwrap_or(0);
        let mut all = vec![
            of_calls("fullest thread", fullest, self.limits.thread_buffer_bytes),
            of_calls("all threads", budget.call_bytes(), capacity),
        ];
        let (index_bytes, index_max) = (self.lasting_data().index_bytes, budget.own_index_max());
        all.extend(
            (index_bytes > index_max / 2).then(|| reserve(Kind::Memory, reserves::INDEX, index_bytes, index_max)),
        );
        all
    }

    fn client_reserves(&self) -> Vec<Reserve> {
        let Self { core, limits, .. } = self;
        let connections = core.records.activity.connections();
        let (by_memory, by_descriptors) = (core.budget.connections_max(), limits.client_connections as u64);
        let mut client_port = reserve(Kind::Connections, "client port", connections, by_memory.min(by_descriptors));
        if by_memory < by_descriptors {
            client_port.detail = reserves::LIMITED_BY_MEMORY.to_owned();
        }

        let watchers = core.publisher.most_watchers().unsigned_abs();
        let fitting_watchers = (watchers.max(1) as f64 / core.budget.used_share_of_streams()).ceil() as u64;
        let mut all = vec![
            client_port,
            reserve(Kind::Watchers, "fullest thread", watchers, fitting_watchers.min(limits.thread_watchers as u64)),
        ];
        let peers = self.bridge.transport().map(|transport| transport.connections());
        all.extend(peers.map(|(open, limit)| reserve(Kind::Connections, "peer port", open as u64, limit as u64)));
        let tokens = core.authenticator.token_count(core.now());
        all.extend(tokens.map(|(count, limit)| reserve(Kind::Tokens, "--auth-token", count as u64, limit as u64)));
        all
    }
}

/// Returns by how much a counter has risen from `seen` to `total`, and stores `total` in `seen`.
fn increase(seen: &mut u64, total: u64) -> u64 {
    total - std::mem::replace(seen, total)
}

/// Records `count` refused requests as an incident, with their client. The client is copied from the statistics of
/// failed calls, which keep it for only a minute.
fn record_refusals(core: &Core, kind: incident::Kind, count: u64, errors: &[&str]) {
    if count > 0 {
        let failed = core.records.activity.failures.lock().of_last_minute(core.now());
        let detail = failed.iter().find(|failed| errors.contains(&&*failed.error)).map(words::failed_calls);
        core.records.outlook.incidents.lock().add_refusals(kind, unix_now(), count, &detail.unwrap_or_default());
    }
}

fn describe_former_leader(core: &Core, id: MemberId) -> String {
    let name = core.reader.members().members.get(&id).map_or_else(|| to_hex(id), |member| words::plain(&member.name));
    let peers = core.peers.metrics();
    match peers.iter().find(|peer| peer.member_id == id).and_then(|peer| peer.streams.failure()) {
        Some((_, failure)) => format!("{name} led before, and could not be reached ({failure})"),
        None => format!("{name} led before"),
    }
}
