//! `member start`, `member retire` and `auth enable --add-root`: the commands that a supervisor repeats until they
//! succeed.

use std::time::{Duration, Instant};

use kvorum_testkit::network::Flow;
use kvorum_testkit::process::{Member, Program, initial_cluster};
use kvorum_testkit::tools;
use kvorum_testkit::wait::{LONG, run, until};

use super::Site;

with_each_server!(
    #[ignore = "long"]
    a_member_joins_loses_its_data_and_retires,
    nothing_starts_or_changes_in_doubt,
    root_is_added_once,
);

/// The arguments of the tool that start this member, up to the server.
fn start_line(site: &Site, member: &Member) -> String {
    let place = format!("--peer-urls={} --data-dir={}", member.peer_url(), member.folder().file("data"));
    format!("member start {} --endpoints={} {place}", member.name, site.endpoints)
}

async fn until_voters(site: &Site, count: usize) -> String {
    until("all members vote", async || {
        let list = site.run("member list").output;
        let voters = list.lines().filter(|line| line.contains(", started, ") && line.ends_with(", false"));
        if voters.count() == count { Ok(list) } else { Err(list) }
    })
    .await
}

async fn a_member_joins_loses_its_data_and_retires(program: Program) {
    let site = Site::start(&program, 2, &[]).await;
    site.cluster.client(0).put("key", "value").await;
    let mut new = Member::prepare(&program.binary, &["--election-timeout=5000"]);
    new.name = "new".to_owned();
    // A cluster that answers goes before the founders.
    let line = format!("{} --founders=new={} -- {}", start_line(&site, &new), new.peer_url(), program.binary.display());
    new.set_program(&tools::kvorumctl(), &line.split(' ').collect::<Vec<_>>());
    new.launch().expect("the tool starts");
    let joined = until_voters(&site, 3).await;

    new.kill();
    new.restart().expect("the member continues");
    assert_eq!(until_voters(&site, 3).await, joined);

    new.kill();
    std::fs::remove_dir_all(new.folder().join("data")).expect("the member has data");
    new.restart().expect("the member is replaced");
    assert_ne!(until_voters(&site, 3).await, joined);
    site.run("member wait-ready new").check(0, &[]);
    assert_eq!(new.client().get("key").await.as_deref(), Some("value"));

    let retire = format!("member retire {} m-2", new.peer_url());
    site.run(&retire).check(0, &["Removed new", "Removed m-2"]);
    site.run(&retire).check(0, &["m-2 is not a member"]);
    site.run("member retire m-1").check(11, &["Error: m-1 is the only voter, so it stays"]);
    assert_eq!(site.cluster.client(0).get("key").await.as_deref(), Some("value"));
}

/// etcd creates its database before its log. The process that promotes the learner must not exit if it sees that.
#[tokio::test]
#[ignore = "long"]
async fn the_promoting_process_survives_a_database_that_appears_before_the_log() {
    let site = Site::start(&Program::new("m", &tools::kvorum()), 1, &[]).await;
    let new = Member::prepare(&tools::kvorum(), &[]);
    let folder = new.folder().join("data/member/snap");
    std::fs::create_dir_all(&folder).expect("the folder is writable");
    let line = format!("{} --founders=a=b --promote-for={} -- false", start_line(&site, &new), std::process::id());
    let promoter = site.spawn_until(&line, "has not joined yet");

    let (database, hidden) = (folder.join("db"), folder.join("hidden"));
    std::fs::write(&database, "").expect("the folder is writable");
    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(5) {
        std::fs::rename(&database, &hidden).and_then(|()| std::fs::rename(&hidden, &database)).expect("it is moved");
    }

    site.run(&format!("member retire {}", new.peer_url())).check(0, &["Removed"]);
    promoter.finish().check(0, &[]);
}

async fn nothing_starts_or_changes_in_doubt(program: Program) {
    let mut site = Site::start(&program, 3, &[]).await;
    site.cluster.move_leader(0).await;
    let before = site.run("member list").check(0, &[]).output;
    let line = start_line(&site, &site.cluster.members[2]);
    site.run(&line).check(128, &["after -- the command of the server"]);
    let empty = line.replace(&site.cluster.members[2].folder().file("data"), "empty");
    drop(site.spawn_until(&format!("{empty} -- false"), "still runs"));
    let moved = empty.replace(site.cluster.members[2].peer_url(), &kvorum_testkit::ports::free_url()) + " -- false";
    site.run(&moved).check(128, &["m-3 is a member at other peer URLs"]);

    site.cluster.members[2].kill();
    let with_file = format!("{empty} -- echo --config-file member.yml");
    drop(site.spawn_until(&with_file, "cannot find out where the member's data are"));
    let settings = format!("data-dir: {}", site.cluster.members[2].folder().file("data"));
    std::fs::write(site.home.join("member.yml"), settings).expect("the folder is writable");
    site.run(&with_file).check(0, &["--initial-cluster-state=existing"]);
    let log = site.cluster.members[2].folder().file("data/member/wal");
    site.run(&format!("{empty} -- echo -wal-dir {log}")).check(0, &["--initial-cluster-state=existing"]);
    std::fs::remove_dir_all(site.cluster.members[2].folder().join("data/member/wal")).expect("the member has a log");
    site.run(&format!("{line} -- false")).check(1, &["has a database, but no log"]);
    drop(site.spawn_until("member retire m-2", "the quorum needs 2 healthy voters"));
    assert_eq!(site.run("member list").check(0, &[]).output, before);

    site.cluster.members.iter_mut().take(2).for_each(Member::kill);
    drop(site.spawn_until(&format!("{empty} -- false"), "no voter is healthy"));
    let founding = format!("{empty} --founders=a=b -- echo");
    site.run(&founding).check(0, &["--initial-cluster=a=b --initial-cluster-state=new"]);
}

#[tokio::test]
#[ignore = "long"]
async fn without_a_quorum_a_server_that_repairs_itself_does_the_waiting() {
    let mut site = Site::start(&Program::new("m", &tools::kvorum()), 3, &[]).await;
    site.cluster.client(0).put("key", "value").await;
    site.cluster.agree().await;
    let start = start_line(&site, &site.cluster.members[2]);
    let line = format!("{start} -- {} --auto-repair", tools::kvorum().display());
    let [_, down, empty] = &mut site.cluster.members[..] else { unreachable!("there are three") };
    down.kill();
    empty.kill();

    std::fs::remove_dir_all(empty.folder().join("data")).expect("the member has data");
    empty.set_program(&tools::kvorumctl(), &line.split(' ').collect::<Vec<_>>());
    empty.launch().expect("the tool starts");
    empty.until_logged(r#""--initial-cluster-state=existing""#).await;

    down.restart().expect("the quorum returns");
    site.run("member wait-ready m-3").check(0, &[]);
    assert_eq!(site.cluster.client(2).get("key").await.as_deref(), Some("value"));
}

#[tokio::test]
#[ignore = "long"]
async fn the_server_does_the_waiting_also_if_no_login_is_possible() {
    let mut site = Site::start(&Program::new("m", &tools::kvorum()), 2, &[]).await;
    site.enable_authentication();
    let start = start_line(&site, &site.cluster.members[1]);
    let line = format!("{start} --user={} -- {} --auto-repair", site.user, tools::kvorum().display());

    let empty = &mut site.cluster.members[1];
    empty.kill();
    std::fs::remove_dir_all(empty.folder().join("data")).expect("the member has data");
    empty.set_program(&tools::kvorumctl(), &line.split(' ').collect::<Vec<_>>());
    empty.launch().expect("the tool starts");
    empty.until_logged("the repair waits on an empty data directory").await;
}

/// The member without data starts first, so `member start` finds no cluster, and leaves the decision to the server.
#[test]
#[ignore = "long"]
fn a_founder_without_data_waits_for_its_cluster_and_is_then_replaced() {
    run(async {
        let kvorum = Program::new("m", &tools::kvorum());
        let mut site = Site::start(&kvorum, 3, &[]).await;
        site.cluster.client(0).put("key", "value").await;
        site.cluster.agree().await;
        let before = until_voters(&site, 3).await;
        site.cluster.members.iter_mut().for_each(|member| _ = member.stop());

        let founders = initial_cluster(&site.cluster.members);
        let start = start_line(&site, &site.cluster.members[2]);
        let line = format!("{start} --founders={founders} -- {}", kvorum.binary.display());
        let [others @ .., empty] = &mut site.cluster.members[..] else { unreachable!("there are three") };
        std::fs::remove_dir_all(empty.folder().join("data")).expect("the member has data");
        empty.set_program(&tools::kvorumctl(), &line.split(' ').collect::<Vec<_>>());
        empty.launch().expect("the tool starts");
        empty.until_logged("it waits for an answer from").await;
        assert!(!empty.folder().join("data").exists());

        others.iter_mut().for_each(|member| member.launch().expect("it starts"));
        empty.wait_until_ready(LONG).expect("it joins");
        assert_ne!(until_voters(&site, 3).await, before);
        assert_eq!(site.cluster.client(2).get("key").await.as_deref(), Some("value"));
    });
}

#[test]
fn the_second_process_leaves_no_zombie() {
    run(async {
        let mut member = Member::prepare(&tools::kvorum(), &[]);
        launch_as_founder(&mut member, "", None);
        member.wait_until_ready(LONG).expect("it founds a cluster");
        let parent = format!("PPid:\t{}\n", member.process_id());
        until("the server has no child", async || {
            let processes = std::fs::read_dir("/proc").expect("Linux lists processes").flatten();
            let mut states = processes.filter_map(|entry| std::fs::read_to_string(entry.path().join("status")).ok());
            states.find(|state| state.contains(&parent)).map_or(Ok(()), Err)
        })
        .await;
    });
}

/// Runs `member start` with these flags, as one of these founders or as the only one.
fn launch_as_founder(member: &mut Member, flags: &str, founders: Option<&str>) {
    let line = format!(
        "member start {} --endpoints={} --peer-urls={} --data-dir={} --founders={} {flags} -- {}",
        member.name,
        member.url(),
        member.peer_url(),
        member.folder().file("data"),
        founders.map_or_else(|| initial_cluster([&*member]), str::to_owned),
        tools::kvorum().display()
    );
    member.set_program(&tools::kvorumctl(), &line.split_whitespace().collect::<Vec<_>>());
    member.launch().expect("the tool starts");
}

/// In Kubernetes, the voters refuse a new pod until DNS has its address.
#[test]
#[ignore = "long"]
fn a_new_member_starts_only_when_the_voters_accept_it() {
    run(async {
        let (mut site, network) = Site::with_network(&Program::new("m", &tools::kvorum())).await;
        site.run("member retire m-3").check(0, &[]);
        site.cluster.members.truncate(2);
        site.run("member retire m-2").check(0, &[]);
        site.cluster.members.truncate(1);
        network.set_boundary(&[0], Flow::Cut, Flow::Cut);

        let new = Member::prepare(&tools::kvorum(), &[]);
        let line = format!("{} -- echo", start_line(&site, &new));
        let waiting = site.spawn_until(&line, "m-1 does not accept");
        network.set_boundary(&[0], Flow::Open, Flow::Open);
        waiting.finish().check(0, &["--initial-cluster-state=existing"]);
    });
}

#[test]
#[ignore = "long"]
fn a_snapshot_is_restored_only_if_no_founder_has_data() {
    run(async {
        let mut site = Site::start(&Program::new("m", &tools::kvorum()), 3, &[]).await;
        site.cluster.client(0).put("key", "saved").await;
        site.run("snapshot save saved.db").check(0, &[]);
        site.cluster.client(0).put("key", "later").await;
        site.cluster.agree().await;
        let founders = initial_cluster(&site.cluster.members);
        let restore = format!("--restore-snapshot={}", site.home.file("backup.db"));
        let lose_data = |member: &mut Member| {
            member.kill();
            std::fs::remove_dir_all(member.folder().join("data")).expect("the member has data");
        };

        // The third member still has the cluster's data, but no quorum.
        for member in &mut site.cluster.members[..2] {
            lose_data(member);
        }
        for member in &mut site.cluster.members[..2] {
            launch_as_founder(member, &restore, Some(&founders));
        }
        let [first, _, third] = &mut site.cluster.members[..] else { unreachable!("there are three") };
        first.until_logged("backup.db does not exist yet").await;
        std::fs::rename(site.home.join("saved.db"), site.home.join("backup.db")).expect("the snapshot exists");
        first.until_logged("no restore until m-3 has answered that it has no data").await;
        assert!(!first.folder().join("data").exists());

        lose_data(third);
        launch_as_founder(third, &restore, Some(&founders));
        for member in &mut site.cluster.members {
            member.wait_until_ready(LONG).expect("it serves");
            assert_eq!(member.client().get("key").await.as_deref(), Some("saved"));
        }
        assert!(site.cluster.client(0).put("key", "restored").await > 1_000_000_000);

        // The flags stay, and must not bring the old data back.
        site.cluster.agree().await;
        site.cluster.members[0].kill();
        site.cluster.members[0].restart().expect("it continues");
        assert_eq!(site.cluster.client(0).get("key").await.as_deref(), Some("restored"));

        let line = start_line(&site, &site.cluster.members[0]);
        for (flags, refusal) in [
            ("--restore-at=latest", "needs --restore-archive"),
            ("--restore-timeline=1", "--restore-timeline needs --restore-at"),
            ("--restore-at=latest --restore-snapshot=file", "either"),
        ] {
            site.run(&format!("{line} {flags} -- false")).check(128, &[refusal]);
        }
    });
}

async fn root_is_added_once(program: Program) {
    let mut site = Site::start(&program, 1, &["--bcrypt-cost=4"]).await;
    site.run("auth enable --add-root").check(128, &["needs --user root"]);
    // As after an interruption.
    site.run("role add root").check(0, &[]);
    site.user = "root:secret";
    for _ in 0..2 {
        site.run("auth enable --add-root").check(0, &["Authentication Enabled"]);
    }
    site.run("put key value").check(0, &[]);
    site.user = "root:wrong";
    site.run("auth enable --add-root").check(2, &["authentication failed"]);
}
