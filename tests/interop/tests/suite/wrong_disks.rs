//! Members that start on an empty, old or damaged disk, or at the wrong address. None may serve wrong data, and a start
//! that is refused changes no file.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use kvorum_api::etcdserverpb as pb;
use kvorum_testkit::process::{
    Cluster, Member, Program, QUICK_ELECTIONS, Signal, form_cluster, initial_cluster, prepare_to_join,
};
use kvorum_testkit::wait::{LONG, run, until};
use kvorum_testkit::{Folder, command, http, ports, tools};

const SERVES: &str = "ready to serve client requests";
const NO_WAIT: &str = "--wait-for-founders=false";

fn kvorum() -> Program {
    Program::new("kvorum", &tools::kvorum())
}

fn data(member: &Member) -> PathBuf {
    member.folder().join("data")
}

/// All files and folders below `folder`, with their contents.
fn files(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut all = BTreeMap::new();
    for entry in std::fs::read_dir(folder).into_iter().flatten() {
        let path = entry.expect("an entry").path();
        all.extend(files(&path));
        all.insert(path.clone(), std::fs::read(&path).unwrap_or_default());
    }
    all
}

fn lose_disk(member: &mut Member) {
    member.kill();
    std::fs::remove_dir_all(data(member)).expect("the member has data");
}

fn add_flags(member: &mut Member, flags: &[&str]) {
    member.set_flags([QUICK_ELECTIONS].iter().chain(flags).map(ToString::to_string).collect());
}

/// Starts the member, which must end without having served. Returns what it has logged.
fn start_in_vain(member: &mut Member, text: &str) -> String {
    let before = member.log().len();
    member.launch().expect("it starts");
    assert_eq!(member.wait(), Ok(Some(1)), "{}", member.log());
    let log = member.log().split_off(before);
    assert!(log.contains(text) && !log.contains(SERVES), "{log}");
    log
}

fn assert_refused(member: &mut Member, text: &str) {
    let before = files(&data(member));
    start_in_vain(member, text);
    let after = files(&data(member));
    assert_eq!(Vec::from_iter(after.keys()), Vec::from_iter(before.keys()));
    let changed: Vec<_> = after.keys().filter(|path| after[*path] != before[*path]).collect();
    assert!(changed.is_empty(), "a refused start has changed {changed:?}");
}

/// A cluster as kubeadm builds it: the flags of the first member name only itself. `copy` in that member's folder has
/// its data from before the others joined.
async fn grown_cluster(others: &Program) -> Cluster {
    let mut cluster = Cluster::bootstrap(&[&kvorum()], &[QUICK_ELECTIONS]).await;
    let first = &mut cluster.members[0];
    first.stop();
    tools::run(Command::new("cp").arg("-R").arg(data(first)).arg(first.folder().join("copy"))).expect("a copy");
    first.restart().expect("it serves");

    for _ in 0..2 {
        let joined = cluster.join(others, true, 0).await;
        cluster.promote(joined, 0).await;
    }
    cluster.members[1].put_eventually("key").await;
    cluster
}

/// The others have not always called within the time for which a member listens, so the member may serve for a moment.
async fn assert_ends_beside_its_cluster(member: &mut Member) {
    member.launch().expect("it starts");
    assert_eq!(member.wait(), Ok(Some(1)), "{}", member.log());
    assert!(member.log().contains("kvorumctl member replace"), "{}", member.log());
}

async fn the_first_member_returns_without_its_data(others: &Program) {
    let mut cluster = grown_cluster(others).await;
    lose_disk(&mut cluster.members[0]);
    cluster.members[1].put_eventually("later").await;
    assert_ends_beside_its_cluster(&mut cluster.members[0]).await;

    let first = &mut cluster.members[0];
    std::fs::remove_dir_all(data(first)).ok();
    std::fs::rename(first.folder().join("copy"), data(first)).expect("the copy exists");
    assert_ends_beside_its_cluster(first).await;
    assert_refused(first, "data loss: this member");
    cluster.members[1].put_eventually("the others serve").await;
}

#[test]
fn the_first_member_does_not_serve_an_empty_or_old_disk_beside_its_cluster() {
    run(the_first_member_returns_without_its_data(&kvorum()));
}

#[test]
fn the_first_member_does_not_serve_an_empty_or_old_disk_beside_members_of_etcd() {
    let Some(etcd) = tools::or_skip(tools::etcd()) else { return };
    run(the_first_member_returns_without_its_data(&Program::new("etcd", &etcd)));
}

#[test]
fn a_cluster_of_its_own_stops_when_the_real_one_returns_and_serves_again_only_if_forced() {
    run(async {
        let mut cluster = grown_cluster(&kvorum()).await;
        cluster.members.iter_mut().for_each(Member::kill);
        let [first, second, _] = &mut cluster.members[..] else { unreachable!("there are three") };
        lose_disk(first);
        first.restart().expect("nothing shows that the cluster exists");
        first.put_eventually("only here").await;

        second.launch().expect("it starts");
        assert_eq!(first.wait(), Ok(Some(1)));
        assert!(second.is_running(), "{}", second.log());
        assert_refused(first, "ran as a cluster of its own");

        add_flags(first, &["--force-new-cluster"]);
        first.restart().expect("the operator has chosen");
        add_flags(first, &[]);
        first.stop();
        first.restart().expect("it has left the other cluster");
        assert_eq!(first.client().get("only here").await.as_deref(), Some("value"));
    });
}

#[test]
fn why_learns_of_a_member_that_ran_as_a_cluster_of_its_own() {
    run(async {
        let mut cluster = grown_cluster(&kvorum()).await;
        cluster.members.iter_mut().for_each(Member::kill);
        let [first, others @ ..] = &mut cluster.members[..] else { unreachable!("there are three") };
        lose_disk(first);
        first.restart().expect("nothing shows that the cluster exists");

        first.signal(Signal::STOP);
        others.iter_mut().for_each(|member| member.launch().expect("it starts"));
        others[0].wait_until_ready(LONG).expect("two are a quorum");
        first.signal(Signal::CONT);
        until("`why` names the other history", async || {
            let mut why = command::kvorumctl();
            why.args(["why", "--endpoints", others[0].url()]);
            let output = command::finish_in_background(why).await.output;
            if output.contains("Copy its data directory") { Ok(()) } else { Err(output) }
        })
        .await;
    });
}

#[test]
fn an_old_copy_stops_beside_members_that_announce_a_wrong_peer_url() {
    run(async {
        let mut cluster = grown_cluster(&kvorum()).await;
        cluster.members.iter_mut().for_each(Member::kill);
        let [first, second, _] = &mut cluster.members[..] else { unreachable!("there are three") };
        lose_disk(first);
        std::fs::rename(first.folder().join("copy"), data(first)).expect("the copy exists");

        // As after a restart without the `--initial-*` flags, which a member with data does not need.
        add_flags(second, &[&format!("--initial-advertise-peer-urls=http://{}", ports::free_address())]);
        second.launch().expect("it starts");
        assert_ends_beside_its_cluster(first).await;
    });
}

#[test]
fn a_cluster_of_its_own_stops_beside_the_real_one_of_another_id_also_after_a_restart() {
    run(async {
        let mut cluster = Cluster::bootstrap(&[&kvorum(); 3], &[QUICK_ELECTIONS]).await;
        cluster.agree().await;
        cluster.members.iter_mut().for_each(Member::kill);
        let [first, second, _] = &mut cluster.members[..] else { unreachable!("there are three") };
        lose_disk(first);
        form_cluster(&mut [first]);
        first.restart().expect("nothing shows that the cluster exists");
        first.kill();

        second.launch().expect("it starts");
        assert_ends_beside_its_cluster(first).await;
    });
}

#[test]
fn a_founder_does_not_believe_one_member_that_has_missed_its_first_run() {
    run(async {
        let mut cluster = Cluster::bootstrap(&[], &[QUICK_ELECTIONS, NO_WAIT]).await;
        let [mut emptied, mut current, mut lagging] = [(); 3].map(|()| cluster.prepare(&kvorum()));
        form_cluster(&mut [&mut emptied, &mut current, &mut lagging]);
        [&mut current, &mut lagging].into_iter().for_each(|member| member.launch().expect("it starts"));
        lagging.wait_until_ready(LONG).expect("a majority serves");
        lagging.stop();
        tools::run(Command::new("cp").arg("-R").arg(data(&lagging)).arg(lagging.folder().join("copy")))
            .expect("a copy");
        lagging.restart().expect("it serves");
        emptied.restart().expect("it starts as the third founder");
        emptied.put_eventually("key").await;
        current.stop();
        lose_disk(&mut emptied);
        lose_disk(&mut lagging);
        std::fs::rename(lagging.folder().join("copy"), data(&lagging)).expect("the copy exists");

        lagging.launch().expect("it starts");
        until("it answers its peers", async || http::try_begin(lagging.peer_url(), "GET", "/members", "").map(drop))
            .await;
        emptied.launch().expect("it starts");
        until_all_wait(std::slice::from_ref(&emptied), &format!("it waits for {} (", current.name)).await;
        current.launch().expect("it starts");
        assert_eq!(emptied.wait(), Ok(Some(1)));
        assert!(emptied.log().contains("has already been bootstrapped"), "{}", emptied.log());
    });
}

#[test]
fn a_new_voter_that_waits_for_a_lost_one_joins_after_a_recovery() {
    run(async {
        let mut cluster = Cluster::bootstrap(&[], &[QUICK_ELECTIONS, NO_WAIT]).await;
        let [mut late, mut survivor, mut lost] = [(); 3].map(|()| cluster.prepare(&kvorum()));
        form_cluster(&mut [&mut late, &mut survivor, &mut lost]);
        [&mut survivor, &mut lost].into_iter().for_each(|member| member.launch().expect("it starts"));
        survivor.put_eventually("key").await;
        lost.kill();

        late.launch().expect("it starts");
        until_all_wait(std::slice::from_ref(&late), "run `kvorumutl recover`").await;
        let mut recover = command::kvorumutl();
        recover.args(["recover", "--data-dir"]).arg(data(&survivor));
        command::finish(recover, "y\n").check(0, &[]);
        late.kill();
        late.restart().expect("it takes its seat");
        late.put_eventually("later").await;
        assert_eq!(late.client().get("key").await.as_deref(), Some("value"));
    });
}

#[test]
fn founders_do_not_replace_a_silent_member_that_has_the_data() {
    run(async {
        let mut cluster = Cluster::bootstrap(&[&kvorum(); 3], &[QUICK_ELECTIONS]).await;
        cluster.members[0].put_eventually("key").await;
        cluster.agree().await;
        let [survivor, empty @ ..] = &mut cluster.members[..] else { unreachable!("there are three") };
        survivor.stop();
        empty.iter_mut().for_each(lose_disk);
        empty.iter_mut().for_each(|member| member.launch().expect("it starts"));

        let awaited = format!("waits for an answer from {} ({}), which", survivor.name, survivor.peer_url());
        until_all_wait(empty, &awaited).await;
        let mut why = command::kvorumctl();
        why.args(["why", "--endpoints", empty[0].url()]);
        let diagnosis = command::finish_in_background(why).await;
        assert!(
            format!("{}{}", diagnosis.output, diagnosis.errors).contains("waits for an answer"),
            "{}",
            diagnosis.output
        );

        // With the flag, a founder waits to be replaced. Without it, it exits.
        empty[0].kill();
        add_flags(&mut empty[0], &["--wait-for-founders"]);
        empty[0].launch().expect("it starts");
        survivor.launch().expect("it starts");
        until_all_wait(&empty[..1], "has already been bootstrapped").await;
        assert_eq!(empty[1].wait(), Ok(Some(1)));
        assert!(empty[1].log().contains("kvorumctl member replace"), "{}", empty[1].log());
        assert!(empty.iter().all(|member| !data(member).exists()));
        assert!(survivor.is_running(), "{}", survivor.log());
    });
}

#[test]
fn empty_founders_take_the_data_of_a_restored_one() {
    run(async {
        let mut cluster = Cluster::bootstrap(&[&kvorum(); 3], &[QUICK_ELECTIONS]).await;
        cluster.members[0].put_eventually("key").await;
        let founders = initial_cluster(&cluster.members);
        let restored = &cluster.members[0];
        let snapshot = restored.folder().file("snapshot");
        let mut save = command::kvorumctl();
        tools::run(save.args(["--endpoints", restored.url(), "snapshot", "save", &snapshot])).expect("a snapshot");
        let mut restore = command::kvorumutl();
        restore.args(["snapshot", "restore", &snapshot, "--name", &restored.name, "--initial-cluster", &founders]);
        restore.args(["--initial-advertise-peer-urls", restored.peer_url(), "--data-dir"]).arg(data(restored));
        cluster.members.iter_mut().for_each(lose_disk);
        tools::run(&mut restore).expect("a restore");

        cluster.members.iter_mut().for_each(|member| member.launch().expect("it starts"));
        for member in &mut cluster.members {
            member.wait_until_ready(LONG).expect("it serves");
            assert_eq!(member.client().get("key").await.as_deref(), Some("value"));
        }
    });
}

#[test]
fn a_restart_without_the_initial_cluster_suspects_nothing() {
    run(async {
        let mut cluster = Cluster::bootstrap(&[&kvorum(); 2], &[QUICK_ELECTIONS]).await;
        let member = &mut cluster.members[0];
        member.stop();
        let defaults =
            ["--initial-cluster=default=http://localhost:2380", "--initial-advertise-peer-urls=http://localhost:2380"];
        add_flags(member, &defaults);
        member.restart().expect("it serves");
        assert!(!member.log().contains("the flags describe another cluster"), "{}", member.log());
    });
}

#[test]
fn a_member_does_not_start_on_the_data_of_another_member() {
    run(async {
        let mut cluster = Cluster::bootstrap(&[&kvorum(); 2], &[QUICK_ELECTIONS]).await;
        cluster.agree().await;
        let [member, other] = &mut cluster.members[..] else { unreachable!("there are two") };
        other.stop();
        lose_disk(member);
        std::fs::rename(data(other), data(member)).expect("the data are moved");
        assert_refused(member, &format!("belongs to the member {}", other.name));
    });
}

/// Waits until `/readyz` of each member gives this reason.
async fn until_all_wait(members: &[Member], reason: &str) {
    for member in members {
        until("/readyz says what the member waits for", async || {
            let (status, mut body) =
                http::try_begin(member.url(), "GET", "/readyz", "").map_err(|error| error.to_string())?;
            let page = http::read_body(&mut body);
            if status == 503 && page.contains(reason) { Ok(()) } else { Err(page) }
        })
        .await;
    }
}

#[test]
fn a_replaced_member_that_starts_with_its_old_flags_leaves_nothing_behind() {
    run(async {
        let mut cluster = Cluster::bootstrap(&[&kvorum(); 3], &[QUICK_ELECTIONS]).await;
        lose_disk(&mut cluster.members[2]);
        let (id, peer_url) = (cluster.members[2].id, cluster.members[2].peer_url().to_owned());
        let clients = [cluster.client(0), cluster.client(1)];
        let removal = pb::MemberRemoveRequest { id };
        until("the member is removed", async || clients[0].cluster().member_remove(removal).await).await;
        cluster.members[1].put_eventually("knows of the removal").await;
        assert_refused(&mut cluster.members[2], "has removed this member");

        let addition = pb::MemberAddRequest { peer_urls: vec![peer_url], is_learner: true };
        let added = until("a learner is added", async || clients[0].cluster().member_add(addition.clone()).await).await;
        cluster.members[1].put_eventually("knows of the addition").await;
        assert_refused(&mut cluster.members[2], "--initial-cluster-state=existing");

        prepare_to_join(&mut cluster.members[2], &added.into_inner().members);
        cluster.members[2].restart().expect("it joins");
    });
}

#[test]
fn a_joining_member_refuses_no_raft_message_while_it_compares_versions() {
    run(async {
        let mut cluster = Cluster::bootstrap(&[&kvorum(); 3], &[QUICK_ELECTIONS]).await;
        let mut joiner = cluster.prepare(&kvorum());
        let addition = pb::MemberAddRequest { peer_urls: vec![joiner.peer_url().to_owned()], is_learner: true };
        let client = cluster.client(0);
        let added = until("a learner is added", async || client.cluster().member_add(addition.clone()).await).await;
        prepare_to_join(&mut joiner, &added.into_inner().members);

        // The paused member delays the comparison, until the joiner's start is recorded and the quorum is gone.
        cluster.members[2].signal(Signal::STOP);
        joiner.launch().expect("it starts");
        let is_recorded = || http::get(cluster.members[0].peer_url(), "/members").1.contains("#starting-");
        until("the joiner's start is recorded", async || is_recorded().then_some(()).ok_or("not yet")).await;

        // Without a quorum, the remaining member cannot say whether a downgrade is under way, and the joiner waits.
        cluster.members[1].kill();
        let is_comparing = async || joiner.log().contains("failed to get version").then_some(()).ok_or("not yet");
        until("the joiner compares versions", is_comparing).await;

        // Only the transport looks at the message, and finds that it names no cluster.
        let (status, text) = http::post(joiner.peer_url(), "/raft", "");
        assert_eq!(status, 412, "{text}");
    });
}

/// A member whose archive in `folder` has a key, and whose disk is lost.
async fn lost_member_with_archive(archive: &str) -> Member {
    let mut member = Member::start(&tools::kvorum(), &[archive]).expect("it starts");
    archive_key(&mut member).await;
    member
}

async fn archive_key(member: &mut Member) {
    let revision = member.client().put("key", "value").await as f64;
    until("the archive has the key", async || match http::metric(member.url(), "kvorum_archive_revision") {
        Some(archived) if archived >= revision => Ok(()),
        archived => Err(format!("{archived:?}")),
    })
    .await;
    lose_disk(member);
}

#[test]
fn an_empty_cluster_starts_beside_an_archive_only_if_its_timeline_is_abandoned() {
    run(async {
        let folder = Folder::new();
        let archive = format!("--archive={}", folder.file("archive"));
        let mut member = lost_member_with_archive(&archive).await;
        for flags in
            [&[&*archive][..], &[&archive, "--force-new-cluster"], &[&archive, "--initial-cluster-token=other"]]
        {
            add_flags(&mut member, flags);
            assert_refused(&mut member, "--abandon-timeline=1");
        }
        let mut check = command::of(&tools::kvorum());
        check.args(["--check", &archive, "--data-dir", &member.folder().file("data")]);
        command::finish(check, "").check(1, &["--abandon-timeline=1"]);

        add_flags(&mut member, &[&archive, "--abandon-timeline=1"]);
        member.restart().expect("the operator has chosen");
        archive_key(&mut member).await;
        assert_refused(&mut member, "--abandon-timeline=2");
    });
}

#[test]
fn a_cluster_that_was_founded_while_its_archive_failed_stops_when_the_archive_shows_data() {
    run(async {
        let folder = Folder::new();
        let mut member = lost_member_with_archive(&format!("--archive={}", folder.file("archive"))).await;
        // A link to itself cannot be listed.
        std::fs::rename(folder.join("archive"), folder.join("unmounted")).expect("the archive exists");
        std::os::unix::fs::symlink("archive", folder.join("archive")).expect("a link");
        member.restart().expect("an archive that fails keeps no cluster from starting");

        std::fs::remove_file(folder.join("archive")).expect("the link exists");
        std::fs::rename(folder.join("unmounted"), folder.join("archive")).expect("the archive exists");
        assert_eq!(member.wait(), Ok(Some(1)));
        assert_refused(&mut member, "while its archive did not answer, but the archive has data up to revision 2");

        std::fs::remove_file(data(&member).join("member/data-loss")).expect("the note exists");
        member.restart().expect("the operator has chosen");
    });
}

#[test]
fn a_founder_that_starts_late_is_not_refused_by_the_archive_of_the_others() {
    run(async {
        let folder = Folder::new();
        let archive = format!("--archive={}", folder.file("archive"));
        let mut members = [1, 2, 3].map(|number| {
            let mut member = Member::prepare(&tools::kvorum(), &[QUICK_ELECTIONS, NO_WAIT, &archive]);
            member.name = format!("m{number}");
            member
        });
        form_cluster(&mut members.each_mut());
        let [early @ .., late] = &mut members;
        early.iter_mut().for_each(|member| member.launch().expect("it starts"));
        early.iter_mut().for_each(|member| _ = member.wait_until_ready(LONG).expect("a majority begins"));
        early[0].put_eventually("key").await;
        until("the archive has the key", async || {
            let archived = early.iter().filter_map(|member| http::metric(member.url(), "kvorum_archive_revision"));
            archived.into_iter().any(|revision| revision >= 2.0).then_some(()).ok_or("not yet")
        })
        .await;

        late.restart().expect("the last founder starts");
        assert_eq!(late.client().get("key").await.as_deref(), Some("value"));
    });
}

#[test]
fn a_log_with_a_lost_block_is_refused_as_it_is_and_a_copy_outlasts_a_forced_start() {
    run(async {
        for batch_interval in ["--backend-batch-interval=1ms", "--backend-batch-interval=1h"] {
            let mut member = Member::start(&tools::kvorum(), &[batch_interval]).expect("it starts");
            member.client().put("key", "first".repeat(2_000)).await;
            for _ in 0..20 {
                member.client().put("later", "behind the block").await;
            }
            let is_stored = batch_interval.ends_with("1ms");
            if is_stored {
                _ = member.stop()
            } else {
                member.kill()
            }

            let path = data(&member).join("member/wal/0000000000000000-0000000000000000.wal");
            let mut log = std::fs::read(&path).expect("the log is read");
            let value = log.windows(10).position(|bytes| bytes == b"firstfirst").expect("the log has the value");
            log[value.next_multiple_of(4096)..][..4096].fill(0);
            std::fs::write(&path, &log).expect("the log is written");
            // This file lags behind the log, and etcd has none.
            std::fs::remove_file(data(&member).join("member/history")).expect("it is removed");
            assert_refused(
                &mut member,
                if is_stored { "do not belong together" } else { "data loss: this member had stored" },
            );

            if !is_stored {
                add_flags(&mut member, &["--force-new-cluster"]);
                member.restart().expect("the operator accepts the loss");
                assert!(std::fs::read(path.with_extension("wal.broken")).expect("a copy") == log);
            }
        }
    });
}

#[test]
fn data_of_etcd_stay_as_they_are_unless_the_member_can_work_with_them() {
    let Some(etcd) = tools::or_skip(tools::etcd()) else { return };
    run(async {
        let etcd = Program::new("etcd", &etcd);
        let mut cluster = Cluster::bootstrap(&[&etcd; 2], &[QUICK_ELECTIONS]).await;
        cluster.members[0].put_eventually("key").await;
        cluster.join(&etcd, true, 0).await;
        // A start counts the learners in the database, which etcd commits only every 100 ms, or to defragment it.
        cluster.client(0).maintenance().defragment(pb::DefragmentRequest {}).await.expect("a defragmentation");
        cluster.members.iter_mut().for_each(Member::kill);
        let [member, other, _] = &mut cluster.members[..] else { unreachable!("there are three") };
        member.set_program(&tools::kvorum(), &[]);

        let elsewhere = ports::free_url();
        let advertised = format!("--initial-advertise-peer-urls={elsewhere}");
        add_flags(member, &[&advertised, &format!("--listen-peer-urls={elsewhere}")]);
        assert_refused(member, "are not converted, because the other members could not reach this one");
        add_flags(member, &["--max-learners=0"]);
        assert_refused(member, "set --max-learners to 1");

        // Neither flag has the URL of the member list, but that URL leads to the member.
        let by_name = member.peer_url().replace("127.0.0.1", "localhost");
        add_flags(member, &[&advertised, &format!("--listen-peer-urls={by_name}")]);
        member.launch().expect("it starts");
        member.until_logged("took over the data of etcd").await;
        other.restart().expect("the cluster has a majority");
        member.wait_until_ready(LONG).expect("it serves");
        assert_eq!(member.client().get("key").await.as_deref(), Some("value"));
    });
}
