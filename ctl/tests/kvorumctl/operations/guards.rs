//! The guards of the `member` commands, at client ports that serve only gRPC and so have no page `/metrics`.

use kvorum_testkit::ports::free_url;
use kvorum_testkit::process::{Cluster, Program};
use kvorum_testkit::tools;

use super::Site;

/// Three members, of which the first leads. `m-3` advertises a client URL at which nobody listens.
async fn site_without_pages(program: &Program) -> Site {
    let (cluster, ()) = Cluster::bootstrap_with(&[program; 3], &[], |members| {
        for (index, member) in members.iter_mut().enumerate() {
            let mut flags =
                vec!["--election-timeout=5000".to_owned(), format!("--listen-client-http-urls={}", free_url())];
            flags.extend((index == 2).then(|| format!("--advertise-client-urls={}", free_url())));
            member.set_flags(flags);
        }
    })
    .await;
    cluster.move_leader(0).await;
    Site::of(cluster)
}

/// Runs `member replace m-3` at the two other members, until it waits for this reason.
fn assert_replace_waits(site: &mut Site, reason: &str) {
    let all = std::mem::replace(&mut site.endpoints, site.cluster.urls()[..2].join(","));
    drop(site.spawn_until("member replace m-3 --no-wait", reason));
    site.run("member list").check(0, &[", m-3, "]);
    site.endpoints = all;
}

#[tokio::test]
async fn kvorum_tells_its_connections_and_its_start_over_grpc() {
    let mut site = site_without_pages(&Program::new("m", &tools::kvorum())).await;
    assert_replace_waits(&mut site, "m-3 does not answer here, but is connected to other members");

    let started = site.run("member wait-safe-to-stop m-1").check(0, &[]).output;
    assert!(started.trim().parse::<f64>().is_ok_and(|seconds| seconds > 0.0), "{started}");
    drop(site.spawn_until(&format!("member wait-ready m-1 --started-after {started}"), "has not restarted yet"));
    let bundle = site.run("support-bundle -").check(0, &[]).json();
    assert!(bundle["members"][0]["metrics"].is_array(), "{}", bundle["members"][0]["metrics"]);

    site.cluster.members[2].kill();
    site.run("member replace m-3 --no-wait").check(0, &["Removed m-3"]);
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn what_etcd_does_not_tell_causes_warnings() {
    let Some(etcd) = tools::or_skip(tools::etcd()) else { return };
    let mut site = site_without_pages(&Program::new("m", &etcd)).await;
    assert_replace_waits(&mut site, "m-3 does not answer here, but its peer port is open");
    site.run("member wait-safe-to-stop m-1").check(0, &["cannot find out whether the voters besides m-1"]);

    // The leader's own commits show that it reaches the other follower.
    let started = site.run("member wait-safe-to-stop m-2").check(0, &["m-2 may be stopped"]).output;
    site.run(&format!("member wait-ready m-2 --started-after {started}")).check(0, &["is unknown", "m-2 is ready"]);

    site.cluster.members[2].kill();
    site.run("member replace m-3 --no-wait").check(0, &["so it counts as down", "Removed m-3"]);
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn a_member_without_data_is_added_again_although_etcd_tells_no_connections() {
    let Some(etcd) = tools::or_skip(tools::etcd()) else { return };
    let mut site = site_without_pages(&Program::new("m", &etcd)).await;
    site.cluster.members[2].kill();

    let url = site.cluster.members[2].peer_url();
    site.run(&format!("member start m-3 --peer-urls={url} --data-dir=empty -- echo"))
        .check(0, &["It counts as down", "Removed m-3", "--initial-cluster-state=existing"]);
}
