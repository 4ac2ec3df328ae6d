//! Starts on sound disks that a guard could take for bad ones. Each must end in a working cluster without an operator.

use kvorum_testkit::wait::LONG;

use super::*;

const WAITS: &str = "this member waits, and serves nothing";
const FORCE: &str = "--force-new-cluster";

fn flags(flags: &[&str]) -> Vec<String> {
    [QUICK_ELECTIONS].iter().chain(flags).map(ToString::to_string).collect()
}

async fn cluster_with_account(further: &[&str]) -> Cluster {
    let cluster = Cluster::bootstrap(&[&Program::under_test(); 3], &[&[QUICK_ELECTIONS], further].concat()).await;
    write(&cluster.members[0], "account").await;
    cluster.agree().await;
    cluster
}

async fn assert_has_account(member: &Member) {
    let (id, value) = read(member, "account").await;
    assert_eq!((id, value.is_some()), (member.id, true), "{}", member.name);
}

#[test]
fn members_find_their_volumes_when_those_are_mounted_late() {
    run(async {
        let mut cluster = cluster_with_account(&[REPAIR]).await;
        cluster.members.iter_mut().for_each(Member::kill);
        launch_again(&mut cluster.members[0]).await;
        for member in &mut cluster.members[1..] {
            std::fs::rename(data(member), member.folder().join("volume")).expect("it exists");
            member.launch().expect("it starts");
        }

        for member in &cluster.members[1..] {
            member.until_logged("the repair waits").await;
        }
        for member in &mut cluster.members[1..] {
            // A mount changes the folder in one step.
            member.signal(Signal::STOP);
            std::fs::remove_dir_all(data(member)).expect("the member has made it");
            std::fs::rename(member.folder().join("volume"), data(member)).expect("it exists");
        }
        cluster.members[1..].iter_mut().for_each(|member| member.signal(Signal::CONT));
        for member in &cluster.members {
            assert_has_account(member).await;
        }
    });
}

/// The round trip is longer than a second, as three of them are between continents with TLS.
#[test]
fn distant_founders_form_their_cluster() {
    run(async {
        let flags = [timers(500, 5_000), vec![REPAIR.to_owned()]].concat();
        let mut cluster = Cluster::prepare_all(&[&Program::under_test(); 2], flags);
        cluster.add_network(Duration::from_millis(1_100)).expect("the relays start");
        cluster.form();
        cluster.members.iter_mut().for_each(|member| member.launch().expect("it starts"));
        for member in &cluster.members {
            member.until_logged("starting local member").await;
        }
    });
}

#[test]
fn a_new_voter_joins_when_the_only_other_one_is_back() {
    run(async {
        let mut cluster = Cluster::bootstrap(&[&Program::under_test()], &[QUICK_ELECTIONS, REPAIR]).await;
        let mut joiner = cluster.prepare(&Program::under_test());
        let request = pb::MemberAddRequest { peer_urls: vec![joiner.peer_url().to_owned()], is_learner: false };
        let added = cluster.client(0).cluster().member_add(request).await.expect("it is added").into_inner();
        prepare_to_join(&mut joiner, &added.members);
        cluster.members[0].stop();

        joiner.launch().expect("it starts");
        joiner.until_logged("the repair waits").await;
        cluster.members[0].launch().expect("it starts");
        assert_eq!(read(&joiner, "any").await.0, added.member.expect("the new member").id);
    });
}

#[test]
fn a_new_cluster_replaces_an_old_one_machine_by_machine() {
    run(async {
        let mut cluster = cluster_with_account(&[]).await;
        for (place, member) in cluster.members.iter_mut().enumerate() {
            lose_disk(member);
            member.set_flags(flags(&["--initial-cluster-token=new"]));
            member.launch().expect("it starts");
            if place < 2 {
                member.until_logged(WAITS).await;
            }
        }
        for member in &cluster.members {
            assert_eq!(read(member, "account").await.1, None);
        }
    });
}

#[test]
fn a_late_founder_leaves_only_the_folder_that_etcds_scripts_remove() {
    run(async {
        let mut cluster = Cluster::prepare_all(&[&Program::under_test(); 3], flags(&[REPAIR, NO_WAIT]));
        cluster.form();
        cluster.members[..2].iter_mut().for_each(|member| member.launch().expect("it starts"));
        cluster.members[0].wait_until_ready(LONG).expect("a majority serves");
        let late = &mut cluster.members[2];
        late.restart().expect("it joins");
        late.stop();

        let names = std::fs::read_dir(data(late)).expect("it exists").flatten().map(|entry| entry.file_name());
        assert_eq!(names.collect::<Vec<_>>(), ["member"]);
    });
}

#[test]
fn a_forgotten_force_flag_does_not_split_a_working_cluster() {
    run(async {
        let mut cluster = cluster_with_account(&[]).await;
        for place in [cluster.leader().await, 0, 1] {
            let member = &mut cluster.members[place];
            member.kill();
            member.set_flags(flags(&[FORCE]));
            member.restart().expect("it serves");
            assert_eq!(ids(member).await.len(), 3, "{}", member.log());
            assert_has_account(member).await;
        }
    });
}

#[test]
fn a_force_flag_that_all_members_have_makes_only_one_cluster() {
    run(async {
        let mut cluster = cluster_with_account(&[]).await;
        for member in &mut cluster.members {
            member.kill();
            member.set_flags(flags(&[FORCE]));
        }
        cluster.members[0].restart().expect("it serves alone");
        for member in &mut cluster.members[1..] {
            member.launch().expect("it starts");
            member.until_logged("--force-new-cluster is ignored").await;
            member.wait().expect("it stops as a removed member");
        }

        // The recovered cluster has grown to two voters, and needs both.
        cluster.members.truncate(1);
        cluster.join(&Program::under_test(), false, 0).await;
        cluster.members[0].kill();
        cluster.members[0].restart().expect("it serves");
        assert_eq!(ids(&cluster.members[0]).await.len(), 2);
        assert_has_account(&cluster.members[1]).await;
    });
}

#[test]
fn a_leftover_force_flag_does_not_split_the_cluster_after_a_power_failure() {
    run(async {
        let mut cluster = cluster_with_account(&[FORCE]).await;
        cluster.members.iter_mut().for_each(Member::kill);
        cluster.members.truncate(1);
        force_again(&mut cluster.members[0]);
        for _ in 0..2 {
            let joined = cluster.join(&Program::under_test(), true, 0).await;
            cluster.promote(joined, 0).await;
        }

        // The first member has obeyed the flag, and the others have had it since they joined.
        for first in 0..2 {
            cluster.members.iter_mut().for_each(Member::kill);
            let starts = |member: &Member| member.log().matches("starting local member").count();
            let before = starts(&cluster.members[first]);
            cluster.members[first].launch().expect("it starts");
            until_value("it runs raft", || starts(&cluster.members[first]), |count| *count > before).await;
            assert!(cluster.members[first].log().contains("`kvorumutl discard force-used"));

            cluster.members[2].launch().expect("it starts");
            assert_has_account(&cluster.members[first]).await;
            assert_eq!(ids(&cluster.members[first]).await.len(), 3);
        }

        // A start without the flag makes it count again.
        let member = &mut cluster.members[1];
        member.stop();
        member.set_flags(flags(&[]));
        member.restart().expect("it serves");
        cluster.members.iter_mut().for_each(Member::kill);
        cluster.members[1].set_flags(flags(&[FORCE]));
        cluster.members[1].restart().expect("it serves alone");
        assert_eq!(ids(&cluster.members[1]).await.len(), 1);
    });
}

fn force_again(member: &mut Member) {
    let mut discard = command::kvorumutl();
    discard.args(["discard", "force-used", "--data-dir"]).arg(data(member));
    command::finish(discard, "").check(0, &["Deleted"]);
    member.restart().expect("it serves alone");
}

#[test]
fn a_learner_that_is_the_only_peer_replaces_itself() {
    run(async {
        let mut cluster = Cluster::bootstrap(&[&Program::under_test()], &[QUICK_ELECTIONS, REPAIR]).await;
        cluster.join(&Program::under_test(), true, 0).await;
        let [voter, learner] = &mut cluster.members[..] else { unreachable!("there are two") };
        lose_disk(learner);
        learner.restart().expect("it returns");

        let listed = ids(voter).await;
        assert!(listed.len() == 2 && !listed.contains(&learner.id), "{listed:x?}");
    });
}

#[test]
fn a_member_whose_folder_is_a_link_repairs_itself_behind_that_link() {
    run(async {
        let mut cluster = cluster_with_account(&[REPAIR]).await;
        let member = &mut cluster.members[2];
        member.stop();
        let (folder, volume) = (data(member).join("member"), member.folder().join("volume"));
        std::fs::rename(&folder, &volume).expect("it is moved");
        std::os::unix::fs::symlink(&volume, &folder).expect("a link");
        std::fs::remove_dir_all(volume.join("wal")).expect("the log exists");

        member.launch().expect("it starts");
        member.until_logged("the repair of this member is complete").await;
        assert!(read(member, "account").await.1.is_some());
        assert!(folder.is_symlink() && volume.join("wal").exists());
    });
}

#[test]
fn a_copy_at_other_addresses_is_forced_beside_its_working_cluster() {
    run(async {
        let mut cluster = cluster_with_account(&[]).await;
        copy_disk(&mut cluster.members[0], "copy");
        let mut copy = Member::prepare(&Program::under_test().binary, &[FORCE]);
        std::fs::rename(cluster.members[0].folder().join("copy"), data(&copy)).expect("the copy exists");

        copy.restart().expect("it serves alone");
        assert_eq!(ids(&copy).await, [cluster.members[0].id]);
        assert_eq!(ids(&cluster.members[0]).await.len(), 3);
        assert_has_account(&cluster.members[0]).await;
    });
}
