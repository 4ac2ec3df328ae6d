//! Leases: expiry, renewal, and what a restart changes.

use kvorum_api::mvccpb::event::EventType;
use kvorum_server::config::FeatureGates;

use super::*;

fn deleted_keys(events: &[Event]) -> Vec<String> {
    events
        .iter()
        .map(|event| {
            assert_eq!(event.r#type(), EventType::Delete);
            String::from_utf8(event.kv.as_ref().expect("a key").key.to_vec()).expect("tests put text")
        })
        .collect()
}

#[test]
fn an_expired_lease_deletes_its_keys_in_one_revision() {
    run(async {
        let member = start_with(with_short_timeouts);
        let client = member.client();
        client.put("kept", "1").await;
        let revision = short_lease(&member, 2, &["c", "a", "b"]).await;
        let events = client.watch(watch_after(revision)).await.events().await;
        assert_eq!(deleted_keys(&events), ["a", "b", "c"]);
        let revisions: Vec<i64> = events.iter().filter_map(|event| Some(event.kv.as_ref()?.mod_revision)).collect();
        assert_eq!(revisions, [revision + 1; 3]);
        let gone = client.time_to_live(SHORT_LEASE).await;
        assert_eq!((gone.granted_ttl, gone.ttl, gone.keys.len()), (0, -1, 0));
        assert_eq!(client.fingerprint().await.leases, 0);
        assert_eq!(client.get("kept").await.as_deref(), Some("1"));
    });
}

#[test]
fn a_lease_lives_at_least_its_ttl_after_the_last_renewal() {
    run(async {
        let member = start_with(with_short_timeouts);
        let client = member.client();
        let mut renewed = Instant::now();
        let revision = short_lease(&member, 1, &["a"]).await;
        let mut watch = client.watch(watch_after(revision)).await;
        let mut stream = client.keep_alive().await;
        let began = Instant::now();
        let mut expired = None;
        // Long enough for the lease to expire several times without renewals. On a busy machine, one may come too late.
        while expired.is_none() && began.elapsed() < Duration::from_millis(2_500) {
            let asked = Instant::now();
            if stream.renew(SHORT_LEASE).await == 0 {
                break;
            }
            renewed = asked;
            expired = tokio::time::timeout(Duration::from_millis(200), watch.events()).await.ok();
        }
        let events = match expired {
            Some(events) => events,
            None => watch.events().await,
        };
        let lived = renewed.elapsed();
        assert!(lived >= Duration::from_secs(1), "the lease expired {lived:?} after its renewal");
        assert_eq!(deleted_keys(&events), ["a"]);
        assert_eq!(stream.renew(SHORT_LEASE).await, 0);
    });
}

#[test]
fn a_revocation_ends_renewals_but_not_keep_alive_streams() {
    run(async {
        let member = start_with(with_short_timeouts);
        let client = member.client();
        let lease = client.grant(100).await;
        let other = client.grant(200).await;
        for key in ["c", "a", "b"] {
            client.try_put(leased(key, lease)).await.expect("a put succeeds");
        }
        let found = client.time_to_live(lease).await;
        assert_eq!((found.granted_ttl, found.keys.len()), (100, 3));
        let mut one = client.keep_alive().await;
        let mut two = client.keep_alive().await;
        assert_eq!((one.renew(lease).await, two.renew(lease).await), (100, 100));
        let request = pb::LeaseRevokeRequest { id: lease };
        client.lease().lease_revoke(request).await.expect("the lease is revoked");
        assert_eq!((one.renew(lease).await, two.renew(lease).await), (0, 0));
        assert_eq!((one.renew(other).await, two.renew(other).await), (200, 200));
        assert_eq!(client.get("a").await, None);
        let again = client.lease().lease_revoke(request).await.expect_err("the lease no longer exists");
        assert_eq!((again.code(), again.message()), (tonic::Code::NotFound, "etcdserver: requested lease not found"));
    });
}

#[test]
fn a_late_renewal_waits_for_the_revocation() {
    run(async {
        // The tick is so long that an expired lease remains for a while before it is revoked.
        let member = start_with(|config| {
            config.cluster.heartbeat_interval = Duration::from_millis(400);
            config.cluster.election_timeout = Duration::from_millis(800);
        });
        let client = member.client();
        short_lease(&member, 2, &["a"]).await;
        let mut watch = client.watch(watch_all()).await;
        let mut stream = client.keep_alive().await;
        // Polling with renewals would keep the lease alive, so poll its TTL until it has expired.
        while client.time_to_live(SHORT_LEASE).await.ttl > 0 {
            drop(tokio::time::timeout(Duration::from_millis(50), watch.next()).await);
        }
        drop(tokio::time::timeout(Duration::from_millis(1_000), watch.next()).await);
        let ttl = stream.renew(SHORT_LEASE).await;
        assert!(ttl == 0, "a lease was revived: {ttl}");
        assert_eq!(client.get("a").await, None);
    });
}

#[test]
fn leases_survive_a_restart() {
    run(async {
        let mut member = start_with(with_short_timeouts);
        let client = member.client();
        let long = client.grant(9_000_000_000).await;
        client.try_put(leased("long", long)).await.expect("a put succeeds");
        // The member must stop before this one expires.
        let revision = short_lease(&member, 10, &["short"]).await;
        member.stop();
        let began = Instant::now();
        member.restart();
        let client = member.client();
        let found = client.time_to_live(long).await;
        assert_eq!((found.granted_ttl, found.keys), (9_000_000_000, vec!["long".into()]));
        assert!(found.ttl + whole_seconds(began) >= 9_000_000_000, "{}", found.ttl);
        let mut watch = client.watch(watch_after(revision)).await;
        assert_eq!(deleted_keys(&watch.events().await), ["short"]);
        assert!(began.elapsed() >= Duration::from_secs(9), "the lease expired {:?} after the restart", began.elapsed());
        let mut stream = client.keep_alive().await;
        assert_eq!(stream.renew(long).await, 9_000_000_000);
    });
}

#[test]
fn unusual_leases_get_etcds_responses() {
    run(async {
        let member = start();
        let client = member.client();
        let grant = |id, ttl| {
            let mut lease = client.lease();
            async move { lease.lease_grant(pb::LeaseGrantRequest { id, ttl }).await.map(|reply| reply.into_inner()) }
        };
        let refused = |code, text: &str| (code, text.to_owned());
        let failure = |result: Result<pb::LeaseGrantResponse, tonic::Status>| {
            let status = result.expect_err("the request is refused");
            (status.code(), status.message().to_owned())
        };
        assert_eq!(
            failure(grant(0, 9_000_000_001).await),
            refused(tonic::Code::OutOfRange, "etcdserver: too large lease TTL")
        );
        assert_eq!(
            failure(grant(0, i64::MAX).await),
            refused(tonic::Code::OutOfRange, "etcdserver: too large lease TTL")
        );
        // Shorter TTLs are raised to the minimum of one and a half election timeouts.
        for ttl in [0, -1, i64::MIN, 1] {
            assert_eq!(grant(0, ttl).await.expect("granted").ttl, 2, "asked for {ttl}");
        }
        assert_eq!(grant(-5, 1_000).await.expect("granted").id, -5);
        assert_eq!(
            failure(grant(-5, 1_000).await),
            refused(tonic::Code::FailedPrecondition, "etcdserver: lease already exists")
        );
        let missing = client.try_put(leased("a", 77)).await.expect_err("no such lease");
        assert_eq!(
            (missing.code(), missing.message()),
            (tonic::Code::NotFound, "etcdserver: requested lease not found")
        );
        let mut stream = client.keep_alive().await;
        assert_eq!((stream.renew(77).await, stream.renew(0).await, stream.renew(-5).await), (0, 0, 1_000));
    });
}

/// More than a second, because checkpoints have whole seconds.
const CHECKPOINT_INTERVAL: Duration = Duration::from_millis(1_100);

#[test]
fn lease_checkpoints_survive_a_restart_with_the_feature_gate() {
    run(async {
        // From cluster version 3.6 on, LeaseCheckpoint alone is enough, as in etcd.
        tokio::join!(
            restart_with_checkpoints(false, false),
            restart_with_checkpoints(true, false),
            restart_with_checkpoints(true, true)
        );
    });
}

async fn restart_with_checkpoints(lease_checkpoint: bool, lease_checkpoint_persist: bool) {
    let mut member = start_with(|config| {
        with_short_timeouts(config);
        config.store.lease_checkpoint_interval = CHECKPOINT_INTERVAL;
        config.feature_gates = FeatureGates { lease_checkpoint, lease_checkpoint_persist, ..FeatureGates::default() };
    });
    let client = member.client();
    let lease = client.grant(100).await;
    // A second lease, longer than two checkpoint intervals, shows when they have passed.
    let applied_before = client.applied_index().await;
    let revision = short_lease(&member, 3, &["clock"]).await;
    let mut watch = client.watch(watch_after(revision)).await;
    assert_eq!(deleted_keys(&watch.events().await), ["clock"]);
    // The second lease's grant, put and revocation, and the checkpoints of both leases.
    let entries = client.applied_index().await - applied_before;
    assert_eq!(entries > 3, lease_checkpoint, "{entries} entries");
    // Checkpoints do not change a running timer.
    assert!(client.time_to_live(lease).await.ttl < 97);
    member.stop();
    let began = Instant::now();
    member.restart();
    let client = member.client();
    let left = client.time_to_live(lease).await.ttl;
    if lease_checkpoint {
        assert!(left <= 98, "{left}");
    } else {
        assert!(left + whole_seconds(began) >= 100, "{left}");
    }
    // A renewal clears the checkpoint, also for the next start.
    assert_eq!(client.keep_alive().await.renew(lease).await, 100);
    member.stop();
    let began = Instant::now();
    member.restart();
    let client = member.client();
    let left = client.time_to_live(lease).await.ttl;
    assert!(left + whole_seconds(began) >= 100, "{left}");
}

fn whole_seconds(since: Instant) -> i64 {
    i64::try_from(since.elapsed().as_secs()).expect("a test takes few seconds") + 1
}
