//! `member retire`.

use kvorum_testkit::command::finish;
use kvorum_testkit::ports::free_url;
use kvorum_testkit::process::Program;

use super::Site;

with_each_server!(success_means_that_the_member_is_gone);

async fn success_means_that_the_member_is_gone(program: Program) {
    let site = Site::start(&program, 3, &["--strict-reconfig-check=false"]).await;
    site.cluster.move_leader(0).await;
    let count = || site.run("member list").check(0, &[]).output.lines().count();
    let third = &site.cluster.members[2];
    for operand in ["M-3", third.url(), third.peer_url().trim_start_matches("http://"), "127.0.0.1"] {
        site.run(&format!("member retire m-2 {operand}")).check(128, &["did you mean", "m-3 ("]);
    }
    let mut in_one_word = site.command("member retire");
    in_one_word.arg("m-2 m-3");
    finish(in_one_word, "").check(128, &["no member has the name"]);
    assert_eq!(count(), 3);

    let unused = free_url();
    site.run(&format!("member add new --learner --peer-urls={unused}")).check(0, &[]);
    site.run("member retire new").check(0, &["it has no name until it has started", "it stays: give its id"]);
    for _ in 0..2 {
        site.run(&format!("member retire {unused},m-3")).check(0, &["m-3 is not a member"]);
        assert_eq!(count(), 2);
    }
}
