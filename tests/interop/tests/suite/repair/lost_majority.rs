//! `kvorumutl recover`, and the return of the other members after it.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::Stdio;

use super::*;

fn recover_command(member: &Member, flags: &[&str]) -> Command {
    let mut recover = command::kvorumutl();
    recover.args(["recover", "--data-dir"]).arg(data(member)).args(flags);
    recover
}

pub fn recover(member: &Member, answer: &str) -> command::Outcome {
    command::finish(recover_command(member, &[]), answer)
}

pub async fn cluster_of(size: usize, flags: &[&str]) -> Cluster {
    let cluster = Cluster::bootstrap(&vec![&Program::under_test(); size], &[&QUICK, flags].concat()).await;
    put_account(&cluster.members[0]).await;
    cluster.agree().await;
    cluster
}

/// Waits until these members are voters of one cluster, which has the data.
pub async fn assert_whole(members: &[Member]) {
    for member in members {
        assert_eq!(read(member, "account").await.1.as_deref(), Some(VALUE));
    }
    let key = format!("{:?}", std::time::Instant::now());
    write(&members[0], &key).await;
    for member in members {
        assert!(read(member, &key).await.1.is_some(), "{}", member.name);
    }
}

#[test]
fn one_command_brings_all_members_back_after_two_disks_are_lost_and_again_later() {
    run(async {
        let mut cluster = cluster_of(3, &[REPAIR, "--wait-for-founders"]).await;
        for _ in 0..2 {
            recover(&cluster.members[0], "y\n").check(1, &["enough members run for a quorum"]);
            cluster.members[1..].iter_mut().for_each(lose_disk);
            for member in &mut cluster.members[1..] {
                member.launch().expect("it starts");
                until_value("it has met its cluster", || data(member).join("cluster-exists").exists(), |is| *is).await;
            }

            recover(&cluster.members[1], "y\n").check(1, &["no intact data"]);
            recover(&cluster.members[0], "").check(1, &["has an empty disk", "are lost", "nothing was changed"]);
            assert!(kept_folders(&cluster.members[0]).is_empty());
            recover(&cluster.members[0], "y\n").check(0, &["The cluster continues"]);
            assert_whole(&cluster.members).await;
            let has_waited = |member: &Member| member.log().contains("failed to get downgrade enabled status");
            assert!(!cluster.members.iter().any(has_waited), "the returning members have asked each other");

            let [kept] = &kept_folders(&cluster.members[0])[..] else { panic!("one copy is kept") };
            let mut verify = command::kvorumutl();
            verify.args(["verify", "--data-dir"]).arg(kept);
            command::finish(verify, "").check(0, &["are intact"]);
            assert_eq!(std::fs::read_dir(data(&cluster.members[0])).expect("it exists").count(), 2);
            cluster.members.rotate_left(1);
        }
    });
}

#[test]
fn seats_outlast_a_restart_and_need_no_auto_repair_on_empty_disks() {
    run(async {
        let mut cluster = cluster_of(3, &[]).await;
        cluster.members.iter_mut().for_each(Member::kill);
        recover(&cluster.members[0], "y\n").check(1, &["no member runs"]);
        launch_again(&mut cluster.members[0]).await;
        command::finish(recover_command(&cluster.members[0], &["--yes", "--no-copy"]), "").check(0, &["not answer"]);
        assert!(kept_folders(&cluster.members[0]).is_empty());

        cluster.members[0].stop();
        cluster.members[0].restart().expect("it serves alone");
        for member in &mut cluster.members[1..] {
            lose_disk(member);
            member.launch().expect("it starts");
        }
        assert_whole(&cluster.members).await;
    });
}

#[test]
fn an_older_survivor_returns_and_one_with_lost_writes_stays_out() {
    run(async {
        let mut cluster = cluster_of(5, &[REPAIR]).await;
        cluster.move_leader(4).await;
        cluster.members[1].stop();
        write(&cluster.members[0], "only the first survivor has this").await;
        cluster.members[0].stop();
        write(&cluster.members[4], "lost").await;
        cluster.members[2..].iter_mut().for_each(Member::kill);
        for survivor in &mut cluster.members[..2] {
            launch_again(survivor).await;
        }

        recover(&cluster.members[1], "y\n").check(1, &["has newer data: run the command there"]);
        recover(&cluster.members[0], "y\n").check(0, &[]);
        cluster.members[2..4].iter_mut().for_each(lose_disk);
        cluster.members[2..].iter_mut().for_each(|member| member.launch().expect("it starts"));
        assert_whole(&cluster.members[..4]).await;
        assert_eq!(kept_folders(&cluster.members[1]).len(), 1);

        cluster.members[4].until_logged("lack committed log entries that this member has").await;
        assert!(kept_folders(&cluster.members[4]).is_empty());
    });
}

#[test]
fn members_whose_repairs_wait_for_a_quorum_return() {
    run(async {
        let mut cluster = cluster_with(&[REPAIR]).await;
        cluster.agree().await;
        cluster.members[1..].iter_mut().for_each(Member::kill);
        flip_bit(&cluster.members[1]);
        std::fs::remove_dir_all(data(&cluster.members[2]).join("member/wal")).expect("it exists");
        for member in &mut cluster.members[1..] {
            member.launch().expect("it starts");
            member.until_logged("the repair waits").await;
        }

        recover(&cluster.members[0], "y\n").check(0, &["cannot use its files"]);
        assert_whole(&cluster.members).await;
    });
}

#[test]
fn two_survivors_that_get_the_command_together_do_not_split_the_cluster() {
    run(async {
        let mut cluster = cluster_of(4, &[REPAIR]).await;
        cluster.members[2..].iter_mut().for_each(lose_disk);
        let at = |index: usize| command::finish_in_background(recover_command(&cluster.members[index], &["--yes"]));
        let (first, second) = tokio::join!(at(0), at(1));
        if first.code != 0 && second.code != 0 {
            for member in &cluster.members[..2] {
                until_value("it runs", || member.log().matches("now serving peer").count(), |n| *n == 2).await;
            }
            at(0).await.check(0, &[]);
        }
        assert_whole(&cluster.members[..2]).await;
    });
}

#[test]
fn a_learner_that_still_knows_its_leader_can_be_the_survivor() {
    run(async {
        let mut cluster = cluster_of(1, &[]).await;
        let learner = cluster.join(&Program::under_test(), true, 0).await;
        lose_disk(&mut cluster.members[0]);
        recover(&cluster.members[learner], "y\n").check(0, &[]);
        assert_whole(&cluster.members[learner..]).await;
    });
}

#[test]
fn an_order_ends_with_its_command() {
    run(async {
        let mut cluster = cluster_of(3, &[]).await;
        cluster.members[1..].iter_mut().for_each(Member::kill);
        let survivor = &mut cluster.members[0];
        let mut tool =
            recover_command(survivor, &[]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("it starts");
        let mut lines = BufReader::new(tool.stdout.take().expect("it is piped")).lines();
        assert!(lines.any(|line| line.expect("it is text").contains("two clusters")));

        survivor.kill();
        writeln!(tool.stdin.take().expect("it is piped"), "y").expect("the tool reads");
        until_value("the order is written", || data(survivor).join("recover-request").exists(), |is| *is).await;
        tool.kill().and_then(|()| tool.wait()).expect("it ends");

        launch_again(survivor).await;
        assert_eq!(std::fs::read_dir(data(survivor)).expect("it exists").count(), 1);
        cluster.members[1].launch().expect("it starts");
        assert_eq!(read(&cluster.members[1], "account").await.0, cluster.members[1].id);
    });
}

#[test]
fn a_majority_that_returns_on_its_old_data_joins_the_survivor() {
    run(async {
        let mut cluster = Cluster::bootstrap(&[&Program::under_test(); 3], &[REPAIR, "--election-timeout=2000"]).await;
        cluster.members[0].client().put("account", VALUE).await;
        cluster.agree().await;
        cluster.members[1..].iter_mut().for_each(Member::kill);
        recover(&cluster.members[0], "y\n").check(0, &[]);

        cluster.members[1..].iter_mut().for_each(|member| member.launch().expect("it starts"));
        assert_whole(&cluster.members).await;
        assert!(cluster.members.iter().all(|member| kept_folders(member).len() == 1));
    });
}

#[test]
fn the_corrupt_alarm_of_a_lost_member_ends_with_the_recovery() {
    run(async {
        let mut cluster = cluster_of(3, &[]).await;
        let (action, alarm) = (pb::alarm_request::AlarmAction::Activate.into(), pb::AlarmType::Corrupt.into());
        let request = pb::AlarmRequest { action, member_id: cluster.members[2].id, alarm };
        cluster.client(0).maintenance().alarm(request).await.expect("the alarm is raised");
        cluster.members[1..].iter_mut().for_each(lose_disk);

        recover(&cluster.members[0], "y\n").check(0, &[]);
        assert_whole(&cluster.members[..1]).await;
    });
}
