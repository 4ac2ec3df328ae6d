//! The chart without Helm's hooks and lookups, as with `helm template | kubectl apply`.

use kvorum_testkit::certificates::write;

use super::node::Node;
use super::release::Release;

/// Returns the generation of the StatefulSet, which counts its changes.
fn apply(release: &mut Release, values: &str) -> Option<u64> {
    let line = format!("template db {} --set=image=kvorum,{values}", release.chart.display());
    write(release.folder(), "rendered.yaml", release.helm(&line).expect("it is rendered"));
    release.kubectl("apply -f rendered.yaml");
    release.node.reconcile();
    release.get("statefulset/db")["metadata"]["generation"].as_u64()
}

#[tokio::test]
async fn five_members_shrink_to_three_and_to_one() {
    let _alone = crate::ONE_AT_A_TIME.lock().await;
    let Some(mut release) = Release::prepare().await else { return };
    apply(&mut release, "members=5");
    release.members().await;
    release.node.exec("db-0", "kvorumctl put greeting hello").check(0, &[]);
    let process_id = release.node.process_id("db-0");

    for (previous, members) in [(5, 3), (3, 1)] {
        let values = format!("tls.source=existing,members={members},previousMembers={previous}");
        assert_eq!(apply(&mut release, &values), apply(&mut release, &values));
        assert_eq!(release.get("statefulset/db")["spec"]["replicas"], 3);
        let is_shrunk = |node: &Node| {
            let list = node.exec("db-0", "kvorumctl member list").output;
            if list.lines().count() == members { Ok(()) } else { Err(list) }
        };
        release.until("the job has removed the members", is_shrunk).await;
        apply(&mut release, &format!("{values},previousMembers={members}"));
        release.members().await;
    }
    release.check_key("db-0");
    assert_eq!(release.node.process_id("db-0"), process_id);

    // With `--dry-run=server`, the manual's way to a further certificate, the chart reads the authority.
    apply(&mut release, "members=1,previousMembers=1,tls.users={app} --dry-run=server --take-ownership");
    assert_eq!(release.get("secret/db-user-app")["data"]["ca.crt"], release.get("secret/db-member")["data"]["ca.crt"]);
}

#[tokio::test]
async fn a_trial_on_one_node_goes_on_with_one_member() {
    let _alone = crate::ONE_AT_A_TIME.lock().await;
    let Some(mut release) = Release::prepare().await else { return };
    release.node.pods_max = 1;
    apply(&mut release, "tls.enabled=false");
    apply(&mut release, "tls.enabled=false,members=1");
    release.members().await;
}
