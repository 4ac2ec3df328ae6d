//! Making a cluster, and changing its members.

use std::fs::{self, File};
use std::time::Instant;

use kvorum_testkit::process::{Member, Signal};
use kvorum_testkit::wait::{LONG, POLL_INTERVAL};
use kvorum_testkit::{command, tools};

use crate::machine::{Machine, cluster, response, until};

#[test]
fn three_machines_make_a_secure_cluster_that_plain_kvorum_restarts() {
    let mut machines = cluster::<3>(&[]);
    assert_eq!(machines[0].members(), "m1 m2 m3");
    machines[1].ctl("put greeting hello").check(0, &["OK"]);
    machines[2].ctl("auth disable").check(1, &[]);
    let why = machines[0].ctl("why -w json").json();
    let mut findings = why["findings"].as_array().into_iter().flatten().map(ToString::to_string);
    assert_eq!(findings.find(|text| ["repair", "misconf", "certif"].iter().any(|word| text.contains(word))), None);
    assert!(machines.iter().all(|machine| !machine.log().contains("kvorum1-")));

    machines.iter_mut().for_each(Machine::kill);
    machines.iter_mut().for_each(|machine| _ = machine.start());
    machines.iter_mut().for_each(Machine::wait_until_ready);
    machines[2].ctl("get greeting").check(0, &["hello"]);

    // The first member must not found the cluster again, even if nobody else can tell it about that cluster.
    machines.iter_mut().for_each(Machine::kill);
    fs::remove_dir_all(machines[0].data().join("member")).expect("it has data");
    machines[0].start();
    until("it waits", || machines[0].log().contains("the repair waits").then_some(()).ok_or(machines[0].log()));
    machines[1..].iter_mut().for_each(|machine| _ = machine.start());
    machines.iter_mut().for_each(Machine::wait_until_ready);
    machines[0].ctl(&format!("--endpoints={} get greeting", machines[0].endpoint())).check(0, &["hello"]);
}

#[test]
fn a_refused_join_changes_nothing() {
    let ([m1], [other]) = (cluster(&[]), cluster(&[]));
    let joiner = Machine::new("m2");
    m1.ctl("token revoke --all").check(0, &["revoked"]);
    let (revoked, expired) = (m1.token(), m1.ctl("token create --ttl=1s").output);
    m1.ctl(&format!("token revoke {revoked}")).check(0, &["revoked"]);
    until("the token expires", || Some(m1.ctl("token list").output).filter(String::is_empty).ok_or(String::new()));

    joiner.is_refused(&["join", &revoked], "expired or was revoked");
    joiner.is_refused(&["join", &expired], "expired or was revoked");
    joiner.is_refused(&["join", &revoked[..revoked.len() - 3]], "incomplete or mistyped");
    joiner.is_refused(&["join", "hello"], "no join token");
    joiner.is_refused(&["join", &m1.token(), "--replace=m3"], "no member has the name");
    Machine::new("m1").is_refused(&["join", &m1.token()], "has this machine's name");
    other.is_refused(&["join", &m1.token()], "Add --reset");
    other.is_refused(&["init", "--reset"], "in use by another member");

    // Another cluster, and then a server without TLS, take the address in the token.
    let (token, port) = (other.token(), other.port);
    drop(other);
    joiner.is_refused(&["join", &token], "refused");
    let mut successor = Machine::new("m1");
    successor.port = port;
    successor.set_up(&["init"]).wait_until_ready();
    joiner.is_refused(&["join", &token], "belongs to another cluster");
    assert!(!successor.log().contains("rejected a join"), "the secret was sent");
    drop(successor);
    let plain = Member::start(&tools::kvorum(), &[&format!("--listen-peer-urls=http://127.0.0.1:{}", port + 1)]);
    joiner.is_refused(&["join", &token], "no peer port of a cluster that `kvorum init` has made");
    drop(plain);

    assert_eq!(m1.members(), "m1");
    assert_eq!(fs::read_dir(&joiner.home).expect("a folder").count(), 0);
}

#[test]
fn a_token_comes_from_a_file_or_from_standard_input() {
    let [m1] = cluster(&[]);
    let [mut m2, mut m3] = ["m2", "m3"].map(Machine::new);
    let file = m1.home.file("token.txt");
    fs::write(&file, format!("\u{feff}kvorum join {}\r\n", m1.token())).expect("the folder is writable");
    m2.set_up(&["join", "--token-file", &file]).wait_until_ready();
    let mut command = m3.setup_command(&["join", "-"]);
    command.stdin(File::open(&file).expect("it was written"));
    m3.spawn(command).wait_until_ready();
    assert_eq!(m1.members(), "m1 m2 m3");
}

#[test]
fn a_new_machine_replaces_a_dead_member_and_a_removed_one_gets_no_certificate() {
    let [m1, mut m2, mut m3] = cluster(&[("KVORUM_CERTIFICATE_LIFETIME", "10s")]);
    m1.ctl("put greeting hello").check(0, &[]);
    let token = m1.token();
    m2.lose_disk();
    m2.set_up(&["join", &token]).wait_until_ready();

    m3.kill();
    let mut spare = Machine::new("spare");
    spare.set_up(&["join", &token, "--replace=m3"]).wait_until_ready();
    assert_eq!(m1.members(), "m1 m2 spare");
    spare.ctl(&format!("--endpoints={} get greeting", spare.endpoint())).check(0, &["hello"]);

    m3.start();
    until("it ends", || if m3.is_running() { Err(m3.log()) } else { Ok(()) });
    assert!(!m3.certs().join("keyring.json").exists() && !m3.certs().join("user-root.key").exists());
    m3.is_refused(&["join", &token], "of a removed member");
    m3.set_up(&["join", &token, "--reset"]).wait_until_ready();
    assert_eq!(m1.members(), "m1 m2 m3 spare");
}

#[test]
fn a_member_that_was_off_beyond_its_expiry_returns() {
    let [m1, _m2, mut m3] = cluster(&[("KVORUM_CERTIFICATE_LIFETIME", "10s")]);
    m3.stop_with(Signal::TERM);

    // Renewals are half a lifetime apart, so more than a whole one lies between the next and the fourth.
    let renewals = || m1.log().matches("renewed this member's certificate").count();
    let before = renewals();
    until("a lifetime has passed", || (renewals() >= before + 4).then_some(()).ok_or(String::new()));
    m3.start().wait_until_ready();
    m1.ctl("endpoint health").check(0, &[]);
}

#[test]
fn only_a_members_certificate_opens_the_peer_port_and_it_logs_in_as_nobody() {
    let [m1] = cluster(&[]);
    let files = ["member-m1", "user-root"].map(|name| m1.certs().join(name));
    let [member, root] = files.each_ref().map(|path| Some(path.as_path()));
    let page = "GET /members HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
    assert!(response(m1.port + 1, member, "http/1.1", page).contains("peerURLs"));
    for protocol in ["http/1.1", "kvorum-enrollment", "kvorum-enrollment,http/1.1"] {
        assert_eq!([None, root].map(|certificate| response(m1.port + 1, certificate, protocol, page)), ["", ""]);
    }

    let id = m1.ctl("member list -w json").json()["members"][0]["ID"].as_u64().expect("a number");
    let has_key = |certificate, id: u64| {
        let request = format!("{{\"Keyring\":{{\"member_id\":{id}}}}}\n");
        response(m1.port + 1, certificate, "kvorum-enrollment", &request).contains("PRIVATE KEY")
    };
    assert!(has_key(member, id));
    assert!(!has_key(member, id + 1) && !has_key(root, id) && !has_key(None, id));

    let own = "--certs-dir=default.etcd/certs --cert=default.etcd/certs/member-m1.crt";
    let line = format!("{own} --key=default.etcd/certs/member-m1.key get greeting");
    command::finish(m1.tool(command::kvorumctl(), &line), "").check(1, &["permission denied", "logs nobody in"]);
}

#[test]
fn a_member_does_not_start_without_its_keyring_or_its_settings_but_remakes_its_other_files() {
    let [mut m1] = cluster(&[]);
    m1.kill();
    for file in [m1.certs().join("keyring.json"), m1.data().join("member.yml")] {
        let aside = m1.home.join("aside");
        fs::rename(&file, &aside).expect("the member has that file");
        m1.start();
        until("it ends", || if m1.is_running() { Err(m1.log()) } else { Ok(()) });
        assert!(
            m1.log().contains(&format!("{} is missing", file.file_name().expect("a name").display())),
            "{}",
            m1.log()
        );
        fs::rename(&aside, &file).expect("the folder is writable");
    }

    for name in ["ca.crt", "clients.crt", "member-m1.crt", "member-m1.key", "user-root.key"] {
        fs::remove_file(m1.certs().join(name)).expect("the member has that file");
    }
    m1.start().wait_until_ready();
    m1.ctl("put greeting hello").check(0, &["OK"]);
}

#[test]
fn a_reset_keeps_name_address_and_settings_and_deletes_no_authority() {
    let [mut m1] = cluster(&[]);
    m1.kill();
    m1.is_refused(&["init", "--name=other"], "this machine's member has another --name");
    let file = m1.data().join("member.yml");
    let settings = fs::read_to_string(&file).expect("the member has that file");
    fs::write(&file, format!("{settings}wal-dir: elsewhere\n")).expect("the file is writable");
    m1.is_refused(&["init", "--reset"], "wal-dir");

    fs::write(&file, format!("{settings}max-txn-ops: 7\n")).expect("the file is writable");
    let keyring = fs::read(m1.certs().join("keyring.json")).expect("the member has that file");
    fs::remove_dir_all(m1.data().join("member")).expect("it has data");
    let command = m1.tool(command::of(&tools::kvorum()), "init --reset --data-dir=default.etcd");
    m1.spawn(command).wait_until_ready();
    m1.ctl("member list").check(0, &["m1", &m1.endpoint()]);
    assert!(fs::read_to_string(&file).expect("it was written").ends_with("max-txn-ops: 7\n"));
    let mut folders = fs::read_dir(m1.data()).expect("a folder").flatten();
    assert!(folders.any(|folder| fs::read(folder.path().join("certs/keyring.json")).is_ok_and(|kept| kept == keyring)));
}

#[test]
fn the_repetition_of_a_reset_continues_a_second_voter_that_has_not_served() {
    let [m1] = cluster(&[]);
    let (token, mut m2) = (m1.token(), Machine::new("m2"));
    let marker = m2.certs().join("unfinished-join");
    m2.set_up(&["join", &token, "--reset"]);
    let began = Instant::now();
    let unfinished = loop {
        match fs::read(&marker) {
            Ok(content) => break content,
            Err(error) => assert!(began.elapsed() < LONG, "{error}"),
        }
        std::thread::sleep(POLL_INTERVAL);
    };
    m2.wait_until_ready();

    // This is the state after a kill between the promotion and the first client.
    m2.kill();
    fs::write(&marker, unfinished).expect("the folder is writable");
    m2.set_up(&["join", &token, "--reset"]).wait_until_ready();
    assert_eq!(m1.members(), "m1 m2");
    assert!(!marker.exists());
}

/// Two such commands at once would stop the quorum.
#[test]
fn a_reset_stops_no_member_that_serves_the_cluster() {
    let [m1, m2, _m3] = cluster(&[]);
    m2.is_refused(&["join", &m1.token(), "--reset"], "still runs on this machine");

    // The cluster cannot tell that a joiner with another name and address is one of its members.
    let mut renamed = Machine::new("renamed").setup_command(&["join", &m1.token(), "--reset"]);
    renamed.current_dir(&m2.home);
    command::finish(renamed, "").check(1, &["still runs on this machine", "cluster of one or two"]);
}

#[test]
fn a_machine_that_is_a_member_says_that_it_replaces_nobody() {
    let [m1, mut m2, _m3] = cluster(&[]);
    m2.set_up(&["join", &m1.token(), "--replace=m3"]).wait_until_ready();
    assert!(m2.log().contains("does not replace m3"), "{}", m2.log());
}

#[test]
fn a_trial_cluster_leaves_the_tools_with_the_machines_member() {
    let [m1] = cluster(&[]);
    let mut trial = Machine::new("trial");
    let mut command = trial.setup_command(&["init"]);
    command.env("HOME", m1.home.path());
    trial.spawn(command).wait_until_ready();
    assert_eq!(m1.members(), "m1");
    assert!(trial.log().contains("give kvorumctl --certs-dir"), "{}", trial.log());
}

#[test]
fn no_error_repeats_a_token_in_the_wrong_place() {
    let ([m1], m2) = (cluster(&[]), Machine::new("m2"));
    let token = m1.token();
    // A token that is cut off still has its secret.
    let cut = &token[..token.len() - 3];
    for text in [&token, cut] {
        let slips = [
            text.to_owned(),
            format!("join {token} --name {text}"),
            format!("join {token} --replace {text}"),
            format!("join --reset={text}"),
            format!("join --{text}"),
            format!("init --restore=backup.db -- --timeline {text}"),
        ];
        for slip in slips {
            let outcome = command::finish(m2.tool(command::of(&tools::kvorum()), &slip), "");
            assert!(!format!("{outcome:?}").contains(cut), "{outcome:?}");
            outcome.check(2, &["as in `kvorum join TOKEN`"]);
        }
    }
}
