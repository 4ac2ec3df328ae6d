//! A protection that was asked for is on, or the log, `kvorum --check` and `kvorumctl why` all say that it is not.

use kvorum_testkit::certificates::write;
use kvorum_testkit::command::{self, finish};
use kvorum_testkit::process::Program;
use kvorum_testkit::wait::run;
use kvorum_testkit::{Folder, tools};

use super::Site;

#[test]
fn the_log_the_check_and_why_give_the_right_form() {
    run(async {
        let mut site = Site::start(&Program::new("m", &tools::kvorum()), 1, &[]).await;
        let member = &mut site.cluster.members[0];
        member.kill();
        member.set_environment(vec![("ETCD_AUTO_RECLAIM".to_owned(), "true".into())]);
        member.restart().expect("it starts");

        let texts = ["ETCD_AUTO_RECLAIM is ignored", "rename it to KVORUM_AUTO_RECLAIM"];
        assert!(texts.iter().all(|text| member.log().contains(text)), "{}", member.log());
        let mut check = command::of(&tools::kvorum());
        check.arg("--check").env("ETCD_AUTO_RECLAIM", "true").current_dir(&site.home);
        finish(check, "").check(0, &texts);
        site.run("why -w json").check(10, &[texts[0], texts[1], "misconfiguration"]);
    });
}

#[test]
fn authentication_is_required_beside_a_configuration_file() {
    run(async {
        let mut site = Site::start(&Program::new("m", &tools::kvorum()), 1, &[]).await;
        let member = &mut site.cluster.members[0];
        member.kill();
        let (data, client, peer) = (member.folder().file("data"), member.url(), member.peer_url());
        let text = format!(
            "name: m-1\ndata-dir: {data}\nlisten-client-urls: {client}\nlisten-peer-urls: {peer}\n\
             initial-advertise-peer-urls: {peer}\nadvertise-client-urls: {client}\nbcrypt-cost: 4"
        );
        let file = format!("--config-file={}", write(site.home.path(), "etcd.yml", text).display());
        let password = format!("--root-password-file={}", write(site.home.path(), "password", "secret").display());
        let missing = format!("--root-password-file={}", site.home.file("missing"));
        member.set_flags(vec![file.clone(), "--require-auth".to_owned(), missing]);
        member.restart().expect_err("it does not start without the password");
        member.set_flags(vec![file, "--require-auth".to_owned(), password]);
        member.restart().expect("it starts");

        site.run("put key value").check(1, &["user name is empty"]);
        site.run("put key value --user=root:secret").check(0, &[]);
    });
}

#[test]
fn an_archive_with_a_doubtful_name_is_used_only_if_it_exists() {
    let folder = Folder::new();
    let check = |location: &str| {
        let mut check = command::of(&tools::kvorum());
        check.args(["--check", "--archive", location]).current_dir(&folder);
        finish(check, "")
    };
    for location in ["backup@host:/backups", "${ARCHIVE_URL}"] {
        check(location).check(1, &["nothing is archived", "begin the path with ./"]);
        std::fs::create_dir_all(folder.join(location)).expect("a new folder");
        check(location).check(0, &["move what it has written", &format!("{location} is writable")]);
    }

    check("'old'").check(0, &[" old is writable"]);
}
