//! Keeps a member's outlook up to date, on two threads. [`Observer`] reads only memory, so it notes a stalled disk while it lasts.
//! [`Files`] does all that may wait for a disk; it holds no part of the member, and a stop does not wait for its measurements.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use kvorum_api::kvorumpb::{Reserve, incident, reserve::Kind};
use kvorum_auth::limits::SIMPLE_TOKENS_MAX;
use kvorum_base::golang::quote;
use kvorum_base::ids::to_hex;
use kvorum_base::units;
use kvorum_disk::LmdbBackend;
use kvorum_disk::lmdb::SHRINK_SPARE_BYTES;
use kvorum_node::PeerProgress;
use kvorum_replica::stalls::Stuck;
use kvorum_telemetry::outlook::certificates::SecurePorts;
use kvorum_telemetry::outlook::forecast::Forecast;
use kvorum_telemetry::outlook::journal::Journal;
use kvorum_telemetry::outlook::others::Follower;
use kvorum_telemetry::outlook::reserves::{self, reserve};
use kvorum_telemetry::outlook::system::System;
use kvorum_telemetry::outlook::{Measured, OutlookRecords, label};
use parking_lot::Mutex;
use rustix::process::{Resource, getrlimit};

use crate::member::core::Core;
use crate::member::peer_bridge::PeerBridge;
use kvorum_telemetry::unix_now;

/// How often states are observed, and reserves measured.
const TICK: Duration = Duration::from_secs(1);
pub const MEASURING_INTERVAL: Duration = Duration::from_secs(2);

/// Older measurements are reported as unchecked.
const MEASUREMENT_AGE_MAX: Duration = Duration::from_secs(30);

/// Shorter pauses of the process, and shorter commits of the database, are no incidents of the last hour.
const PAUSE_MIN: Duration = Duration::from_secs(5);
const COMMIT_STALL_MIN: Duration = Duration::from_secs(10);

/// A member may wait this long without an incident for the others after its start, and for one that was added.
const STARTING_TIME_MAX: Duration = Duration::from_secs(60);

/// The name of the disk that holds the database.
pub const DATA_DISK: &str = "--data-dir";

/// What needs the file system.
pub struct Files {
    pub system: System,
    pub ports: SecurePorts,
    pub records: Arc<OutlookRecords>,
    pub journal: Mutex<Journal>,
    /// The last measurement, and when it was made.
    pub measured: Mutex<(Measured, Instant)>,
}

impl Files {
    /// Runs until the sender is dropped.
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

/// The limits that follow from the configuration.
pub struct Limits {
    pub client_connections: usize,
    pub thread_watchers: usize,
    pub thread_buffer_bytes: usize,
}

/// Notes incidents, and judges all reserves.
pub struct Observer {
    pub core: Arc<Core>,
    pub backend: Arc<LmdbBackend>,
    pub bridge: Arc<PeerBridge>,
    pub files: Arc<Files>,
    pub limits: Limits,
    /// Whether the member has run before. A new one may wait for the others as long as it takes.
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
    /// Values of counters.
    leader_changes: u64,
    overload_refusals: u64,
    size_refusals: u64,
}

impl Observer {
    /// Runs until the member stops.
    pub fn run(mut self) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
        let mut stop = self.core.lifecycle.watch_stop();
        runtime.expect("without I/O it opens nothing").block_on(async {
            let (mut ticked, mut judged) = (Instant::now(), Instant::now());
            loop {
                if tokio::time::timeout(TICK, stop.wait_for(|stopping| *stopping)).await.is_ok() {
                    break;
                }
                let late = std::mem::replace(&mut ticked, Instant::now()).elapsed().saturating_sub(TICK);
                if late >= PAUSE_MIN {
                    self.note_pause(late);
                }
                self.note_states();
                self.note_counters();
                self.note_followers();
                if judged.elapsed() >= MEASURING_INTERVAL {
                    judged = ticked;
                    self.judge_reserves();
                }
            }
        });
    }

    fn note_pause(&mut self, pause: Duration) {
        // That time says nothing about the disk or the leader.
        (self.seen.commit, self.seen.leaderless_since) = (None, None);
        let now = unix_now();
        self.files.records.incidents.lock().add(incident::Kind::Pause, (before(now, pause), now), "");
    }

    fn note_states(&mut self) {
        let (core, seen, now) = (&self.core, &mut self.seen, unix_now());
        seen.leaderless_since = (core.leader() == 0).then(|| seen.leaderless_since.unwrap_or_else(Instant::now));
        let is_joining =
            core.reader.members().members.values().any(|member| !member.is_learner && member.name.is_empty());
        let tolerated = match core.metrics.leader_changes_seen_total.value() {
            0 if self.is_restart => STARTING_TIME_MAX,
            0 => Duration::MAX,
            _ if is_joining => STARTING_TIME_MAX,
            // An ordinary election takes up to two timeouts.
            _ => 2 * core.config.election_timeout,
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
        let alarm = core.reader.alarms().first().map(|alarm| (Duration::ZERO, alarm.alarm().as_str_name()));
        let mut incidents = self.files.records.incidents.lock();
        for (kind, state) in [
            (incident::Kind::NoLeader, leaderless.map(|time| (time, ""))),
            (incident::Kind::DiskStall, stall),
            (incident::Kind::Alarm, alarm),
        ] {
            incidents.observe(kind, now, state.map(|(time, detail)| (before(now, time), detail)));
        }
        incidents.forget_old(now);
    }

    fn note_followers(&self) {
        let core = &self.core;
        let (commit_index, progress) = (core.status.commit_index(), core.raft().consensus().progress());
        let follower = |peer: &PeerProgress| Follower {
            member_id: peer.member_id,
            matched_index: peer.matched,
            needs_database: peer.in_snapshot,
            is_connected: core.peer_up_milliseconds(peer.member_id).is_some(),
        };
        let followers: Vec<Follower> =
            progress.iter().filter(|peer| peer.member_id != core.config.member_id).map(follower).collect();
        self.files.records.others.lock().observe(core.now(), commit_index, followers.into_iter());
    }

    fn note_counters(&mut self) {
        let (metrics, seen, ports, now) = (&self.core.metrics, &mut self.seen, &self.files.ports, unix_now());
        let increase = |seen: &mut u64, total: u64| total - std::mem::replace(seen, total);
        let strangers = self.bridge.transport().map(|transport| transport.foreign_callers()).unwrap_or_default();
        let mut incidents = self.files.records.incidents.lock();
        if let Some(stranger) = strangers.first() {
            let detail = format!("{} of cluster {}", quote(&*stranger.peer_urls), to_hex(stranger.cluster_id));
            incidents.add_refusals(incident::Kind::Stranger, now, 1, &detail);
        }
        // The first leader that a process sees is no change.
        for _ in 0..increase(&mut seen.leader_changes, self.core.status.unplanned_elections().saturating_sub(1)) {
            incidents.add(incident::Kind::LeaderChange, (now, now), "");
        }
        let overloads = increase(&mut seen.overload_refusals, metrics.overload_refusals_total.value());
        incidents.add_refusals(incident::Kind::Overload, now, overloads, "");
        let too_large = increase(&mut seen.size_refusals, metrics.size_refusals_total.value());
        incidents.add_refusals(incident::Kind::LargeRequests, now, too_large, "");
        let clients = ports.clients.iter().map(|port| (incident::Kind::ClientTls, port));
        for (kind, port) in clients.chain(ports.peers.iter().map(|port| (incident::Kind::PeerTls, port))) {
            let (count, reason) = port.take_failures();
            incidents.add_refusals(kind, now, count, &reason);
        }
    }

    /// Adds the member's own reserves to those that [`Files`] measured last, and publishes all with their time left.
    pub fn judge_reserves(&mut self) {
        let (mut measured, at) = self.files.measured.lock().clone();
        if at.elapsed() > MEASUREMENT_AGE_MAX {
            let age = units::time(at.elapsed());
            measured.unchecked.push(format!("disks, memory and certificates: the last measurement is {age} old"));
        }
        let of_database = self.database_reserves(&measured.reserves);
        measured.reserves.extend(of_database.into_iter().chain(self.client_reserves()));
        measured.reserves.extend(self.core.archive.iter().map(|archive| archive.reserve()));
        self.seen.forecast.update((self.core.now() / 1000).cast_signed(), &mut measured.reserves);
        // The quota has its alarm. Each port holds a place for its next connection, so a few of those are never taken.
        let is_used_up = |one: &&Reserve| {
            let rest = (one.margin / 50).max(2).min(one.margin);
            reserves::is_consumed(one) && one.kind() != Kind::Quota && reserves::left(one) <= rest
        };
        let shortage = measured.reserves.iter().find(is_used_up);
        let shortage = shortage.map(|one| format!("{} ({})", label(one.kind().as_str_name()), one.name));
        let (records, now) = (&self.files.records, unix_now());
        records.incidents.lock().observe(incident::Kind::Shortage, now, shortage.as_deref().map(|what| (now, what)));
        *records.measured.lock() = measured;
    }

    fn database_reserves(&self, measured: &[Reserve]) -> Vec<Reserve> {
        let (sizes, quota, database) = (&self.core.backend, self.core.config.quota_bytes, self.backend.generation());
        let file = |name, limit| reserve(Kind::DatabaseFile, name, sizes.size_bytes(), limit);
        let mut all = vec![file("address space", database.map_bytes())];
        all.extend(getrlimit(Resource::Fsize).current.map(|limit| file("ulimit -f", limit)));
        all.extend(quota.map(|quota| reserve(Kind::Quota, "--quota-backend-bytes", sizes.in_use_bytes(), quota)));
        if let Some(disk) = measured.iter().find(|one| one.kind() == Kind::DiskSpace && one.name == DATA_DISK) {
            let room = |kind, needed, bytes: i64, detail: &str| Reserve {
                detail: detail.to_owned(),
                margin: 0,
                ..reserve(kind, DATA_DISK, needed, bytes.unsigned_abs())
            };
            all.extend(quota.map(|quota| room(Kind::DiskForQuota, quota, disk.limit, "in total")));
            // During a defragmentation, the copy has taken its room.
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

    fn client_reserves(&self) -> Vec<Reserve> {
        let (core, limits) = (&self.core, &self.limits);
        let (connections, watchers) =
            (core.records.activity.connections(), core.publisher.most_watchers().unsigned_abs());
        let mut all = vec![
            reserve(Kind::Connections, "client port", connections, limits.client_connections as u64),
            reserve(Kind::Watchers, "fullest thread", watchers, limits.thread_watchers as u64),
            reserve(
                Kind::Buffers,
                "fullest thread",
                core.records.outlook.most_buffered(),
                limits.thread_buffer_bytes as u64,
            ),
        ];
        let peers = self.bridge.transport().map(|transport| transport.connections());
        all.extend(peers.map(|(open, limit)| reserve(Kind::Connections, "peer port", open as u64, limit as u64)));
        let tokens = core.authenticator.token_count(core.now());
        all.extend(tokens.map(|count| reserve(Kind::Tokens, "--auth-token", count as u64, SIMPLE_TOKENS_MAX as u64)));
        all
    }
}

/// A Unix time in milliseconds, minus a duration.
fn before(now: i64, time: Duration) -> i64 {
    now.saturating_sub_unsigned(time.as_millis() as u64)
}
