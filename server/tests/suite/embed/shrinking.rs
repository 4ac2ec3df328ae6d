//! `Maintenance.Defragment`: the database file shrinks while clients work, and nothing else changes.

use super::*;
use kvorum_api::healthpb::HealthCheckRequest;
use kvorum_api::healthpb::health_check_response::ServingStatus;
use kvorum_api::healthpb::health_client::HealthClient;

const KEYS: usize = 40;

async fn fill(client: &Client) -> i64 {
    let value = "v".repeat(20_000);
    let mut revision = 0;
    for number in 0..400 {
        revision = client.put(&format!("key-{:02}", number % KEYS), &value).await;
    }
    revision
}

async fn defragment(client: Client) -> pb::DefragmentResponse {
    client.maintenance().defragment(pb::DefragmentRequest {}).await.expect("a defragmentation").into_inner()
}

async fn file_bytes(client: &Client) -> f64 {
    let (_, _, page) = raw::http1(&client.address, "GET", "/metrics").await;
    kvorum_testkit::http::metric_in(&page, "kvorum_db_file_size_bytes").expect("the file has a size")
}

/// etcd's alert and OpenShift's controller defragment when about half of `dbSize` is not in use.
#[test]
fn the_reported_sizes_say_what_a_defragmentation_frees() {
    let free_share = |status: pb::StatusResponse| 1.0 - status.db_size_in_use as f64 / status.db_size as f64;
    // Values that share a page, that leave half of theirs empty, and that fill several.
    for value_bytes in [500, 2_100, 12_000] {
        run(async {
            let member = start();
            let client = member.client();
            let value = "v".repeat(value_bytes);
            let mut revision = 0;
            for number in 0..400 {
                revision = client.put(&format!("key-{}", number % 200), &value).await;
            }
            client.compact(revision, true).await.expect("a compaction succeeds");
            let promised = free_share(client.status().await);
            let before = file_bytes(&client).await;
            defragment(client.clone()).await;
            let freed = 1.0 - file_bytes(&client).await / before;
            assert!(freed > 0.3 && (promised - freed).abs() < 0.1, "{value_bytes}: {promised} promised, {freed} freed");
            let left = free_share(client.status().await);
            assert!(left < 0.1, "{value_bytes}: {left} seem free");
        });
    }
}

#[test]
fn the_database_file_shrinks_while_clients_work() {
    run(async {
        let mut member = start();
        let client = member.client();
        let lease = client.grant(1_000).await;
        client.try_put(leased("leased", lease)).await.expect("a put succeeds");
        let revision = fill(&client).await;
        client.compact(revision, true).await.expect("a compaction succeeds");
        // `HashKV` at the compacted revision returns the hash from before the compaction, so the test uses a later
        // revision.
        let revision = client.put("behind", "x").await;
        let before = client.status().await;
        assert!(file_bytes(&client).await > 8e6 && before.db_size_in_use < 2_000_000, "{before:?}");
        let mut watch = client.watch(pb::WatchCreateRequest { start_revision: revision, ..watch_all() }).await;
        let fingerprint = client.fingerprint().await;

        // Two simultaneous requests share one run; puts continue meanwhile.
        let both = tokio::spawn(futures_util::future::join(defragment(client.clone()), defragment(client.clone())));
        let mut puts: u32 = 0;
        while !both.is_finished() || puts < 20 {
            client.put(&format!("meanwhile-{puts}"), "x").await;
            puts += 1;
        }
        let (first, second) = both.await.expect("both requests finish");
        assert_eq!((first.header, second.header), (None, None));
        let after = client.status().await;
        assert!(file_bytes(&client).await < 3e6 && after.db_size >= after.db_size_in_use, "{after:?}");
        let (_, _, metrics) = raw::http1(&client.address, "GET", "/metrics").await;
        assert!(
            metrics.contains("\netcd_disk_backend_defrag_duration_seconds_count 1\n"),
            "the two requests shared one run"
        );
        assert!(metrics.contains("\netcd_disk_defrag_inflight 0\n"));

        let now = client.fingerprint().await;
        assert_eq!((now.revision, now.leases), (fingerprint.revision + i64::from(puts), fingerprint.leases));
        let hash = pb::HashKvRequest { revision: fingerprint.revision };
        let hashed = client.maintenance().hash_kv(hash).await.expect("a hash").into_inner();
        assert_eq!((hashed.hash, hashed.compact_revision), (fingerprint.hash, fingerprint.compact_revision));
        let mut seen = 0;
        while seen < puts + 1 {
            seen += u32::try_from(watch.events().await.len()).expect("a small number");
        }
        assert_eq!(client.time_to_live(lease).await.keys.len(), 1);
        member.restart();
        let client = member.client();
        assert_eq!(client.fingerprint().await, now);
        assert_eq!(client.get("meanwhile-19").await.as_deref(), Some("x"));
        defragment(client).await;
        member.stop();
    });
}

#[test]
fn a_stop_aborts_a_defragmentation() {
    run(async {
        let mut member = start();
        let client = member.client();
        fill(&client).await;
        let before = client.fingerprint().await;
        let defragmentation = tokio::spawn({
            let client = client.clone();
            async move { client.maintenance().defragment(pb::DefragmentRequest {}).await.is_ok() }
        });
        // The defragmentation has begun once its folder exists. Whether it finishes before the stop does not matter.
        let backend = member.data_dir().join("member");
        let is_begun = || {
            let names = std::fs::read_dir(&backend).expect("the folder exists");
            names.flatten().any(|entry| entry.file_name().to_string_lossy().starts_with("backend."))
        };
        eventually(is_begun).await;
        member.stop();
        drop(defragmentation.await);
        member.restart();
        let client = member.client();
        assert_eq!(client.fingerprint().await, before);
        member.stop();
    });
}

#[test]
fn a_start_defragments_when_enough_space_can_be_freed() {
    run(async {
        let mut member = start_with(|config| config.files.bootstrap_defrag_threshold_megabytes = 0);
        let client = member.client();
        let revision = fill(&client).await;
        client.compact(revision, true).await.expect("a compaction succeeds");
        let large = client.status().await.db_size;
        let fingerprint = client.fingerprint().await;
        member.stop();
        for (threshold, is_shrunk) in [(0, false), (1_000, false), (1, true)] {
            member.config.files.bootstrap_defrag_threshold_megabytes = threshold;
            member.restart();
            let client = member.client();
            let size = client.status().await.db_size;
            assert!(if is_shrunk { size < large / 2 } else { size >= large }, "{threshold}: {large} to {size}");
            assert_eq!(client.fingerprint().await, fingerprint);
            member.stop();
        }
        member.restart();
        member.client().put("again", "x").await;
        member.stop();
    });
}

/// With the feature gate StopGRPCServiceOnDefrag, clients that watch the health service use other members meanwhile.
#[test]
fn the_health_service_can_report_a_defragmentation() {
    run(async {
        let member = start_with(|config| config.feature_gates.stop_grpc_service_on_defrag = true);
        let client = member.client();
        fill(&client).await;
        let mut health = HealthClient::new(client.channel());
        let mut changes = health.watch(HealthCheckRequest::default()).await.expect("a stream").into_inner();
        let mut next = async || changes.message().await.expect("the stream is open").expect("a status").status();
        assert_eq!(next().await, ServingStatus::Serving);
        // A short one may be over before the stream's turn comes.
        let repeated = async {
            loop {
                defragment(client.clone()).await;
            }
        };
        tokio::select! {
            status = next() => assert_eq!(status, ServingStatus::NotServing),
            () = repeated => {}
        }
        defragment(client.clone()).await;
        let status = health.check(HealthCheckRequest::default()).await.expect("a response").into_inner();
        assert_eq!(status.status(), ServingStatus::Serving);
    });
}
