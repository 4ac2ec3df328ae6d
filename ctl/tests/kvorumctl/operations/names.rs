//! Names in the place of ids.

use kvorum_testkit::process::{Cluster, Program};

use super::Site;

with_each_server!(commands_take_names);

async fn commands_take_names(program: Program) {
    // These names are also hexadecimal numbers.
    let (cluster, ()) = Cluster::bootstrap_with(&[&program; 2], &["--strict-reconfig-check=false"], |members| {
        members[0].name = "db1".to_owned();
        members[1].name = "db2".to_owned();
    })
    .await;
    let mut site = Site::of(cluster);
    let id = |site: &Site, index: usize| format!("{:x}", site.cluster.members[index].id);
    let follower = 1 - site.cluster.leader().await;
    site.run(&format!("move-leader db{}", follower + 1)).check(0, &[&format!(" to {}\n", id(&site, follower))]);
    site.run("move-leader db3").check(1, &["bad leader transferee"]);
    site.run("member remove other").check(128, &["bad member ID arg", "the members are: db"]);

    let learner = site.cluster.join(&program, true, 0).await;
    let url = site.cluster.members[learner].peer_url().to_owned();
    site.run("member wait-ready m-3").check(0, &[]);
    site.run("member promote m-3").check(0, &[&format!("{} promoted", id(&site, learner))]);
    site.run("member wait-ready m-3").check(0, &[]);
    site.run(&format!("member update m-3 --peer-urls={url}")).check(0, &[&format!("{} updated", id(&site, learner))]);

    let twin = &mut site.cluster.members[learner];
    twin.kill();
    twin.name = "db1".to_owned();
    twin.restart().expect("a member starts under another name");
    site.run(&format!("member wait-ready {}", id(&site, learner))).check(0, &["db1 is ready"]);
    site.run("member remove db1").check(128, &["fits several members", &id(&site, 0), &id(&site, learner)]);
    // The abbreviation of etcdctl still means `remove`.
    site.run(&format!("member re {}", id(&site, learner))).check(0, &["removed"]);

    let unused = kvorum_testkit::ports::free_url();
    site.run(&format!("member add new --learner --peer-urls={unused}")).check(0, &[]);
    for operand in ["new", "''"] {
        site.run(&format!("member remove {operand}")).check(128, &["it has no name until it has started"]);
    }
}
