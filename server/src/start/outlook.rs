//! Sets up the member's outlook, which monitors resources that may run out and records the incidents of the last hour.

use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use kvorum_config::{Config, memory};
use kvorum_disk::LmdbBackend;
use kvorum_front::worker_thread::WorkerOptions;
use kvorum_member::core::Core;
use kvorum_member::monitors::{DATA_DISK, Files, Limits, Observer, Seen};
use kvorum_member::replication::PeerBridge;
use kvorum_telemetry::log::LogOutput;
use kvorum_telemetry::outlook::Measured;
use kvorum_telemetry::outlook::certificates::SecurePorts;
use kvorum_telemetry::outlook::journal::Journal;
use kvorum_telemetry::outlook::reserves::LOG_FILES;
use kvorum_telemetry::outlook::system::{Place, System};
use kvorum_telemetry::unix_now;
use parking_lot::Mutex;

/// Builds the outlook's observer, and makes the first measurement. Also reads the incidents of earlier runs, and
/// records that this run has begun.
pub fn observer(
    config: &Config,
    (core, backend, bridge): (&Arc<Core>, &Arc<LmdbBackend>, &Arc<PeerBridge>),
    ports: SecurePorts,
    workers: &WorkerOptions,
    is_restart: bool,
) -> Observer {
    let records = Arc::clone(&core.records.outlook);
    let ids = (core.config.member_id.0, core.config.cluster_id);
    let journal = Mutex::new(Journal::open(&config.member_dir(), ids, unix_now(), &mut records.incidents.lock()));
    let measured = Mutex::new((Measured::default(), Instant::now()));
    let files = Arc::new(Files { system: system(config), ports, records, journal, measured });
    files.update();

    let limits = Limits {
        client_connections: workers.connections_max,
        thread_watchers: workers.watch.limits.thread_watchers,
        thread_buffer_bytes: workers.connection.limits.held.thread_bytes,
    };
    let core = Arc::clone(core);
    let backend = Arc::clone(backend);
    let bridge = Arc::clone(bridge);
    let mut observer = Observer { core, backend, bridge, files, limits, is_restart, seen: Seen::default() };
    observer.judge_reserves();
    observer
}

/// The disks and cgroups whose free space and limits the outlook measures.
fn system(config: &Config) -> System {
    let place = |name, path: &Path, needed_bytes| Place { name, path: path.to_owned(), needed_bytes };
    let mut places = vec![
        place(DATA_DISK, &config.member_dir(), 0),
        place("--wal-dir", &config.effective_wal_dir(), config.effective_wal_segment_bytes()),
    ];
    places.extend(config.audit.iter().map(|audit| place("--audit-log", &audit.path, 0)));
    // Only the first log file is measured, because each monitored resource needs a name of its own.
    places.extend(config.log.outputs.iter().find_map(|output| match output {
        LogOutput::File(path) => Some(place(LOG_FILES, path, 0)),
        _ => None,
    }));

    let mut control_groups = ["memory", "pids"].map(|name| memory::control_groups(Path::new("/"), name)).concat();
    control_groups.sort();
    control_groups.dedup();
    System { places, processes: "/proc".into(), control_groups }
}
