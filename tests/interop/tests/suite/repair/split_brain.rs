//! Members that still run are not taken for lost, and a cluster with later writes does not give way to a recovered one.

use kvorum_testkit::Folder;
use kvorum_testkit::certificates::{self, Authority, CertificateSpec};
use kvorum_testkit::network::Flow;

use super::lost_majority::{assert_whole, cluster_of, recover};
use super::*;

const SPLIT_BRAIN: &str = "split brain: other members went on";

/// Certificates of one authority: `good`, `expired`, and `misnamed`, which is not for the address of the members.
struct Certificates(Folder);

impl Certificates {
    fn new() -> Self {
        let (folder, authority) = (Folder::new(), Authority::new("authority"));
        certificates::write(folder.path(), "ca.crt", authority.pem());
        let good = || CertificateSpec { names: &["127.0.0.1"], ..CertificateSpec::default() };
        let expired = CertificateSpec { years: (2000, 2001), ..good() };
        let misnamed = CertificateSpec { names: &["192.0.2.1"], ..good() };
        for (name, spec) in [("good", good()), ("expired", expired), ("misnamed", misnamed)] {
            certificates::write_pair(folder.path(), name, &authority.issue(spec));
        }
        Self(folder)
    }

    fn flags(&self, name: &str, more: &[&str]) -> Vec<String> {
        let folder = self.0.path().display();
        let mut flags = vec![
            format!("--peer-cert-file={folder}/{name}.crt"),
            format!("--peer-key-file={folder}/{name}.key"),
            format!("--peer-trusted-ca-file={folder}/ca.crt"),
        ];
        flags.extend(["--peer-client-cert-auth"].iter().chain(&QUICK).chain(more).map(|flag| (*flag).to_owned()));
        flags
    }

    async fn cluster(&self, size: usize) -> Cluster {
        let flags = self.flags("good", &[]);
        cluster_of(size, &flags.iter().map(String::as_str).collect::<Vec<_>>()).await
    }
}

fn relaunch(member: &mut Member, flags: Vec<String>) {
    member.stop();
    member.set_flags(flags);
    member.launch().expect("it starts");
}

#[test]
fn recover_refuses_while_a_certificate_keeps_running_members_apart() {
    run(async {
        let certificates = Certificates::new();
        // The others send an alert; they close the connection after the handshake; the survivor rejects theirs.
        for (own, others) in [("expired", "good"), ("misnamed", "good"), ("good", "expired")] {
            let mut cluster = certificates.cluster(3).await;
            cluster.members.iter_mut().for_each(Member::kill);
            for (member, name) in cluster.members.iter_mut().zip([own, others, others]) {
                member.set_flags(certificates.flags(name, &[]));
                launch_again(member).await;
            }
            recover(&cluster.members[0], "y\n").check(1, &["runs, but requests to it fail", "cannot ask it"]);

            cluster.members[1..].iter_mut().for_each(Member::kill);
            recover(&cluster.members[0], "y\n").check(0, &["does not answer"]);
        }
    });
}

#[test]
fn a_forgotten_force_flag_waits_beside_members_that_reject_the_certificate() {
    run(async {
        let certificates = Certificates::new();
        let mut cluster = certificates.cluster(3).await;
        relaunch(&mut cluster.members[0], certificates.flags("expired", &["--force-new-cluster"]));
        cluster.members[0].until_logged("--force-new-cluster waits").await;

        relaunch(&mut cluster.members[0], certificates.flags("good", &["--force-new-cluster"]));
        assert_whole(&cluster.members).await;
    });
}

#[test]
fn founders_begin_beside_a_rejected_one_only_if_its_disk_is_empty() {
    run(async {
        let certificates = Certificates::new();
        let mut cluster = certificates.cluster(3).await;
        cluster.members.iter_mut().for_each(Member::kill);
        let [rejected, others @ ..] = &mut cluster.members[..] else { unreachable!("there are three") };
        rejected.set_flags(certificates.flags("good", &["--peer-cert-allowed-cn=nobody"]));
        rejected.launch().expect("it starts");
        for member in &mut *others {
            std::fs::remove_dir_all(data(member)).expect("it exists");
            member.launch().expect("it starts");
            member.until_logged("founds no cluster while it cannot ask a running peer").await;
        }

        lose_disk(rejected);
        rejected.launch().expect("it starts");
        others[0].put_eventually("founded").await;
        rejected.until_logged("founds no cluster while it cannot ask a running peer").await;
    });
}

#[test]
fn the_only_founder_founds_no_second_cluster_while_rejected_members_call() {
    run(async {
        let certificates = Certificates::new();
        let mut cluster = certificates.cluster(1).await;
        cluster.join(&Program::under_test(), true, 0).await;
        let founder = &mut cluster.members[0];
        lose_disk(founder);
        founder.set_flags(certificates.flags("expired", &[]));
        founder.launch().expect("it starts");
        founder.until_logged("founds no cluster while it cannot ask a running peer").await;
    });
}

#[test]
#[ignore = "needs etcd"]
fn recover_refuses_beside_a_survivor_that_runs_etcd() {
    let Some(etcd) = tools::or_skip(tools::etcd()) else { return };
    run(async {
        let (own, etcd) = (Program::under_test(), Program::new("etcd", &etcd));
        let mut cluster = Cluster::bootstrap(&[&own, &etcd, &own, &own], &[QUICK_ELECTIONS]).await;
        cluster.members[2..].iter_mut().for_each(Member::kill);
        recover(&cluster.members[0], "y\n").check(1, &["does not say how new its data are"]);

        cluster.members[1].kill();
        recover(&cluster.members[0], "y\n").check(0, &[]);
    });
}

/// A cluster whose first member was cut off, and was recovered alone. The network is still cut.
async fn recovered_in_isolation(flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::prepare_all(
        &[&Program::under_test(); 3],
        QUICK.iter().chain(flags).map(|&flag| flag.into()).collect(),
    );
    cluster.add_network(Duration::ZERO).expect("the relays start");
    cluster.start_together().expect("the members start");
    put_account(&cluster.members[0]).await;
    cluster.agree().await;

    // The questions of a census name no sender, so only connections between the other two members stay open.
    cluster.network().set_where(Flow::Cut, |pipe| [pipe.from, pipe.to].iter().any(|end| end.is_none_or(|at| at == 0)));
    recover(&cluster.members[0], "y\n").check(0, &[]);

    // The command returns while the member still restarts, and closes the connections of clients.
    read(&cluster.members[0], "account").await;
    cluster
}

#[test]
fn a_majority_with_one_later_write_keeps_serving_and_reports_the_split() {
    run(async {
        for flags in [&[REPAIR][..], &[]] {
            let mut cluster = recovered_in_isolation(flags).await;
            until("the majority writes", async || cluster.client(1).try_put(put("later", "kept")).await).await;
            read(&cluster.members[2], "later").await;
            cluster.network().heal();
            for member in &cluster.members[1..] {
                member.until_logged(SPLIT_BRAIN).await;
            }

            assert_whole(&cluster.members[1..]).await;

            cluster.members[1..].iter_mut().for_each(Member::kill);
            cluster.members[1..].iter_mut().for_each(|member| member.launch().expect("it starts"));
            for member in &cluster.members[1..] {
                until_value("it reports again", || member.log().matches(SPLIT_BRAIN).count(), |count| *count > 1).await;
                assert_eq!(read(member, "later").await.1.as_deref(), Some("kept"));
                assert!(kept_folders(member).is_empty());
            }
            assert_whole(&cluster.members[1..]).await;

            let mut why = command::kvorumctl();
            why.args(["--endpoints", cluster.members[1].url(), "why"]);
            command::finish(why, "").check(11, &["split-cluster", "split brain"]);
        }
    });
}

#[test]
fn a_write_just_before_a_crash_outlasts_a_recovery_and_a_forgotten_force_flag() {
    run(async {
        let mut cluster = recovered_in_isolation(&[REPAIR]).await;
        until("the majority writes", async || cluster.client(1).try_put(put("later", "kept")).await).await;
        cluster.members[1..].iter_mut().for_each(Member::kill);

        // The second forced cluster begins at a later entry than that write.
        for _ in 0..5 {
            write(&cluster.members[0], "recovered").await;
        }
        relaunch(&mut cluster.members[0], vec!["--force-new-cluster".to_owned()]);
        read(&cluster.members[0], "recovered").await;

        cluster.network().heal();
        cluster.members[1..].iter_mut().for_each(|member| member.launch().expect("it starts"));
        for member in &cluster.members[1..] {
            member.until_logged(SPLIT_BRAIN).await;
            assert_eq!(read(member, "later").await.1.as_deref(), Some("kept"));
        }
    });
}

#[test]
fn the_other_side_of_a_split_raises_no_corrupt_alarm() {
    run(async {
        let cluster = recovered_in_isolation(&["--corrupt-check-time=200ms"]).await;
        write(&cluster.members[1], "later").await;
        // A peer has a hash only for revisions that it has reached.
        let revision = async |index| cluster.client(index).status().await.header.expect("a header").revision;
        while revision(0).await <= revision(1).await {
            write(&cluster.members[0], "recovered").await;
        }
        cluster.network().heal();

        let logs = || cluster.members[1].log() + &cluster.members[2].log();
        until_value("hashes are compared", || logs().contains("it has left this cluster"), |is| *is).await;

        // The log omits repeats of that warning, but not the end of each check.
        let checks = || logs().matches("finished peer corruption check").count();
        let before = checks();
        until_value("three more checks end", checks, |count| *count >= before + 3).await;
        assert_whole(&cluster.members[1..]).await;
    });
}

#[test]
fn an_empty_member_finds_its_seat_beside_a_member_with_later_writes() {
    run(async {
        let mut cluster = cluster_of(3, &[]).await;
        // A joining member asks its peers in the order of their URLs.
        cluster.members.sort_by(|one, other| one.peer_url().cmp(other.peer_url()));
        cluster.move_leader(0).await;
        cluster.members[2].stop();
        write(&cluster.members[0], "later").await;
        cluster.members[0].stop();
        lose_disk(&mut cluster.members[1]);
        launch_again(&mut cluster.members[2]).await;
        recover(&cluster.members[2], "y\n").check(0, &[]);
        cluster.members[0].launch().expect("it starts");
        cluster.members[0].until_logged(SPLIT_BRAIN).await;

        let listed = cluster.initial_cluster();
        cluster.members[1].set_initial_cluster(listed, true);
        cluster.members[1].launch().expect("it starts");
        assert_whole(&cluster.members[1..]).await;
    });
}

#[test]
fn a_majority_that_has_only_elected_leaders_rejoins() {
    run(async {
        let mut cluster = recovered_in_isolation(&[REPAIR, "--unsafe-no-fsync"]).await;
        for _ in 0..6 {
            let leader = until("the majority has a leader", async || {
                let status = cluster.client(1).status().await;
                let own = status.header.expect("a header").member_id;
                let other = cluster.client(2).status().await.header.expect("a header").member_id;
                [(1, own, other), (2, other, own)].into_iter().find(|one| one.1 == status.leader).ok_or("none yet")
            });
            let (index, _, target_id) = leader.await;
            // A transfer that fails leaves the test as valid.
            drop(cluster.client(index).maintenance().move_leader(pb::MoveLeaderRequest { target_id }).await);
        }

        // The members must still know after a restart that they have no later write.
        for member in &mut cluster.members[1..] {
            member.stop();
            member.restart().expect("it serves");
        }

        cluster.network().heal();
        for member in &cluster.members[1..] {
            member.until_logged("the repair of this member is complete").await;
        }
        assert_whole(&cluster.members).await;
    });
}

#[test]
fn the_only_voter_keeps_its_later_writes_when_its_learner_was_recovered() {
    run(async {
        let mut cluster = cluster_of(1, &[]).await;
        let learner = cluster.join(&Program::under_test(), true, 0).await;
        cluster.members[learner].stop();
        write(&cluster.members[0], "later").await;
        cluster.members[0].stop();
        launch_again(&mut cluster.members[learner]).await;
        recover(&cluster.members[learner], "y\n").check(0, &[]);

        cluster.members[0].launch().expect("it starts");
        cluster.members[0].until_logged(SPLIT_BRAIN).await;
        // The member checks its data directory every second, and stops after two findings in a row.
        tokio::time::sleep(Duration::from_secs(4)).await;
        assert_eq!(read(&cluster.members[0], "later").await.1.as_deref(), Some("written"));
    });
}
