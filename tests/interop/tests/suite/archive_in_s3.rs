//! An encrypted archive in S3, from the member's flags to the restored member. Every process has an empty environment
//! but for the credentials.

use std::process::Command;
use std::time::Duration;

use kvorum_testkit::client::whole_range;
use kvorum_testkit::command;
use kvorum_testkit::process::Member;
use kvorum_testkit::s3::{S3, SECRET_KEY};
use kvorum_testkit::tools::{self, or_skip, program};
use kvorum_testkit::wait::until;
use kvorum_testkit::{Folder, run};

#[test]
fn a_member_is_restored_from_an_encrypted_archive_in_s3() {
    let Some(keygen) = or_skip(program("age-keygen")) else { return };
    let Some(s3) = S3::start() else { return };
    let folder = Folder::new();
    let [key, wrong_key] = ["key.txt", "wrong.txt"].map(|name| folder.file(name));
    for file in [&key, &wrong_key] {
        tools::run(Command::new(&keygen).args(["-o", file])).expect("a key is made");
    }
    let public = tools::run(Command::new(&keygen).args(["-y", &key])).expect("the key has a public part");
    let archive = format!("--archive={}", s3.url("prod"));
    let flags = [&archive, &format!("--archive-recipient={}", public.trim()), "--log-level=debug"];
    let utl = |arguments: &[&str]| {
        tools::run(command::kvorumutl().env_clear().envs(s3.variables()).args(arguments).arg(&archive))
    };

    let mut member = Member::prepare(&tools::kvorum(), &flags);
    let refusal = member.restart().expect_err("there are no credentials");
    assert!(refusal.contains("no credentials for S3: set AWS_ACCESS_KEY_ID"), "{refusal}");
    member.set_environment(s3.variables());
    member.restart().expect("the member starts");
    let keys = async |member: &Member| {
        let all = member.client().kv().range(whole_range()).await.expect("the member answers").into_inner();
        (all.header.expect("a header").revision, all.kvs)
    };
    run(async {
        member.client().fill(50, 20, 5, 10).await;
        let last = format!("revision {}\n", member.client().put("last", "value").await);
        let expected = keys(&member).await;
        // A list needs no key.
        let is_archived = || utl(&["archive", "list"]).is_ok_and(|list| list.contains(&last));
        until("the archive has the revision", async || {
            // Each check starts the tool.
            tokio::time::sleep(Duration::from_millis(500)).await;
            is_archived().then_some(()).ok_or("an earlier one")
        })
        .await;
        member.kill();
        assert!(!member.log().contains(SECRET_KEY));

        let mut restored = Member::prepare(&tools::kvorum(), &[]);
        let data = restored.folder().file("data");
        let restore = ["snapshot", "restore", "--at=latest", "--keep-revisions", "--data-dir", &data];
        let error = utl(&restore).expect_err("there is no key");
        assert!(error.contains("encrypted") && error.contains("Give --archive-identity"), "{error}");
        let error = utl(&[&restore[..], &["--archive-identity", &wrong_key]].concat()).expect_err("the key is wrong");
        assert!(error.contains(&format!("another key than those in {wrong_key}")), "{error}");
        utl(&[&restore[..], &["--archive-identity", &key]].concat()).expect("the archive is restored");
        restored.restart().expect("the restored member starts");
        assert_eq!(keys(&restored).await, expected);
    });
}
