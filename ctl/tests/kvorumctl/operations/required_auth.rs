//! Members with `--require-auth`, and logins with `--password-file`.

use kvorum_testkit::certificates::write;
use kvorum_testkit::command::{self, finish};
use kvorum_testkit::process::{Member, Program, start_together};
use kvorum_testkit::wait::{LONG, run};
use kvorum_testkit::{Folder, tools};

use super::Site;

const ANONYMOUS: &str = "user name is empty";

/// The flags of a member whose root gets the password `secret`.
fn flags(folder: &Folder) -> [String; 3] {
    let file = write(folder.path(), "password", "secret\r\n");
    ["--require-auth".to_owned(), "--bcrypt-cost=4".to_owned(), format!("--root-password-file={}", file.display())]
}

#[test]
fn a_new_cluster_is_never_open() {
    run(async {
        for size in [1, 3] {
            let folder = Folder::new();
            let mut site = Site::start(&Program::new("m", &tools::kvorum()), size, &[]).await;
            for member in &mut site.cluster.members {
                member.kill();
                std::fs::remove_dir_all(member.folder().join("data")).expect("the member has data");
                std::fs::remove_file(member.folder().join("log")).expect("the member has a log");
                member.set_flags(flags(&folder).into());
            }
            start_together(&mut site.cluster.members.iter_mut().collect::<Vec<_>>()).expect("the members start");
            assert!(site.cluster.members.iter().any(|member| member.log().contains("enabled authentication")));
            for member in &site.cluster.members {
                let log = member.log();
                let first = |text| log.find(text).unwrap_or(0);
                assert!(first("enabled authentication") < first("ready to serve client requests"), "{log}");
                site.run(&format!("put key value --endpoints={}", member.url())).check(1, &[ANONYMOUS]);
            }

            let from_file = format!("put key value --password-file={}", folder.file("password"));
            site.run(&from_file).check(128, &["needs --user"]);
            site.run(&format!("{from_file} --user=root")).check(0, &[]);
            site.run(&format!("{from_file} --user=root:wrong")).check(2, &["authentication failed"]);
            site.user = "root:secret";
            site.run("auth disable").check(1, &["runs with --require-auth"]);
            site.run("auth status").check(0, &["Status: true"]);
        }
    });
}

#[test]
fn an_open_cluster_is_closed_before_a_waiting_client_is_served() {
    run(async {
        let mut site = Site::start(&Program::new("m", &tools::kvorum()), 1, &[]).await;
        site.run("user add root:planted").check(0, &[]);
        let folder = Folder::new();
        site.cluster.members[0].kill();
        site.cluster.members[0].set_flags(flags(&folder).into());
        let waiting = tokio::spawn(command::finish_in_background(site.command("put key value")));
        tokio::task::yield_now().await;
        site.cluster.members[0].launch().expect("it starts");
        waiting.await.expect("the tool ends").check(1, &[ANONYMOUS]);
        site.cluster.members[0].wait_until_ready(LONG).expect("it serves");
        site.run("get key --user=root:planted").check(2, &["authentication failed"]);

        // The file sets the password only when authentication is enabled.
        finish(site.command("user passwd root --user=root:secret --interactive=false"), "changed\n").check(0, &[]);
        site.cluster.members[0].kill();
        site.cluster.members[0].restart().expect("it continues");
        site.run("get key --user=root:changed").check(0, &[]);
    });
}

#[test]
fn a_byte_order_mark_is_no_part_of_a_password_and_locks_nobody_out() {
    run(async {
        let mut site = Site::start(&Program::new("m", &tools::kvorum()), 1, &[]).await;
        let folder = Folder::new();
        site.cluster.members[0].kill();
        site.cluster.members[0].set_flags(flags(&folder).into());
        write(folder.path(), "password", "\u{feff}secret\r\n");
        site.cluster.members[0].restart().expect("it starts");
        let from_file = format!("get key --user=root --password-file={}", folder.file("password"));
        assert_eq!(site.run(&from_file).check(0, &[]).errors, "");

        // Kvorum 0.2.0 gave root this password.
        let change = site.command("user passwd root --user=root:secret --interactive=false");
        finish(change, "\u{feff}secret\n").check(0, &[]);
        site.run(&from_file).check(0, &["Set it again"]);
    });
}

#[test]
fn settings_that_would_shut_root_out_are_refused() {
    let folder = Folder::new();
    let file = |name, text: &str| format!("--root-password-file={}", write(folder.path(), name, text).display());
    for (flags, refusal) in [
        (&["--require-auth"][..], "root could not log in"),
        (&[&file("right", "secret")], "needs --require-auth"),
        (&["--require-auth", &file("empty", "\n")], "has no password"),
        (&["--require-auth", &file("long", &"x".repeat(73))], "at most 72 bytes"),
        (&["--require-auth", "--root-password-file=/no/such/file"], "no such file"),
    ] {
        let mut member = Member::prepare(&tools::kvorum(), flags);
        assert!(member.restart().is_err() && member.log().contains(refusal), "{}", member.log());
        assert!(!member.folder().join("data").exists());
    }
}
