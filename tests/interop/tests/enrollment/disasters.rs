//! Restores, and the recovery from a quorum loss.

use kvorum_testkit::command;

use crate::credentials::{accepts, copy_folder, rejects};
use crate::machine::{Machine, cluster, until};

#[test]
fn a_restore_keeps_the_applications_and_their_revocations() {
    let [mut m1, mut m2, mut m3] = cluster(&[]);
    for line in ["credentials add shop", "credentials add shop --out=leaked", "put size 10", "snapshot save backup.db"]
    {
        m1.ctl(line).check(0, &[]);
    }
    let [shop, leaked, saved] = ["shop", "leaked", "saved"].map(|name| m1.home.join(name));
    let id = m1.ctl("credentials add shop --out=later").output.split(' ').nth(1).expect("an id").to_owned();
    m1.ctl("credentials revoke shop").check(0, &[&id]);
    until("it is rejected", || rejects(&m1, &leaked).then_some(()).ok_or(String::new()));
    std::fs::remove_dir_all(&shop).expect("a folder");
    for line in ["credentials add shop", "snapshot save second.db", "put size 12"] {
        m1.ctl(line).check(0, &[]);
    }
    copy_folder(&m1.certs(), &saved);

    m1.kill();
    m1.is_refused(&["init", "--restore=second.db"], "Add --reset");
    m1.is_refused(&["init", "--restore=second.db", "--reset"], "still runs");
    m2.kill();
    m3.kill();
    m1.is_refused(&["init", "--restore=missing.db", "--reset"], "nothing was changed");
    assert!(m1.data().join("member").exists());

    m1.set_up(&["init", "--restore=second.db", "--reset"]).wait_until_ready();
    let token = m1.token();
    m2.is_refused(&["join", &token], "from before a restore");
    m2.set_up(&["join", &token, "--reset"]).wait_until_ready();
    m2.ctl("get size").check(0, &["10"]);
    assert!(accepts(&m2, &shop) && rejects(&m2, &leaked) && rejects(&m2, &saved));
    m1.kill();
    m2.kill();

    // The first backup lacks the revocation, which the copy of the folder has.
    let mut spare = Machine::new("spare");
    let authority = format!("--authority={}", saved.display());
    spare.set_up(&["init", "--restore", &m1.home.file("backup.db"), &authority]).wait_until_ready();
    assert!(rejects(&spare, &leaked));
    spare.lose_disk();
    spare.set_up(&["init", "--restore", &m1.home.file("second.db"), &authority]).wait_until_ready();
    assert!(accepts(&spare, &shop));

    spare.lose_disk();
    spare.set_up(&["init", "--restore", &m1.home.file("second.db")]).wait_until_ready();
    assert!(spare.log().contains("give each application new credentials") && rejects(&spare, &saved));
    spare.ctl("get size").check(0, &["10"]);
}

#[test]
fn a_survivor_recovers_the_cluster_and_new_machines_join_it() {
    let [m1, mut m2, mut m3] = cluster(&[]);
    m1.ctl("credentials add shop").check(0, &[]);
    m1.ctl(&format!("--endpoints={} get anything", m1.endpoint())).check(0, &[]);
    m2.lose_disk();
    m3.kill();
    command::finish(m1.tool(command::kvorumutl(), "recover --data-dir=default.etcd --yes"), "").check(0, &[]);

    // One machine has lost its disk. The other returns with its old data, and keeps the authority for that.
    m2.set_up(&["join", &m1.token()]).wait_until_ready();
    m3.start().wait_until_ready();
    assert_eq!(m1.members(), "m1 m2 m3");
    m1.ctl("authority change").check(0, &[]);
    assert!(accepts(&m3, &m1.home.join("shop")));
}

#[test]
fn flags_with_which_the_tool_restores_no_usable_member_change_nothing() {
    let [mut m1] = cluster(&[]);
    m1.ctl("snapshot save backup.db").check(0, &[]);
    m1.kill();
    let members = format!("--initial-cluster=m1=https://127.0.0.1:{},m2=https://127.0.0.1:1", m1.port + 1);
    for flag in ["--help", &members, "--wal-dir=elsewhere", "--data-dir=elsewhere"] {
        m1.is_refused(&["init", "--restore=backup.db", "--reset", "--", flag], "nothing was changed");
    }
    assert!(!m1.home.join("elsewhere").exists());
    m1.start().wait_until_ready();
}

#[test]
fn a_restore_that_was_interrupted_without_its_certificates_makes_no_other_authority() {
    let [mut m1] = cluster(&[]);
    for line in ["credentials add shop", "snapshot save backup.db"] {
        m1.ctl(line).check(0, &[]);
    }
    m1.kill();
    std::fs::rename(m1.certs(), m1.home.join("moved")).expect("a folder");

    m1.is_refused(&["init", "--restore=backup.db", "--reset"], "name it with --authority");
    m1.set_up(&["init", "--restore=backup.db", "--reset", "--authority=moved"]).wait_until_ready();
    assert!(accepts(&m1, &m1.home.join("shop")));
}

#[test]
fn a_revocation_outlasts_a_restore_whose_member_has_never_run() {
    let [mut m1] = cluster(&[]);
    for line in ["credentials add shop", "snapshot save backup.db", "credentials revoke shop"] {
        m1.ctl(line).check(0, &[]);
    }
    let shop = m1.home.join("shop");
    until("it is rejected", || rejects(&m1, &shop).then_some(()).ok_or(String::new()));
    m1.kill();

    let restore = ["init", "--restore=backup.db", "--reset"];
    m1.variables = vec![("ETCD_ELECTION_TIMEOUT", "1")];
    m1.is_refused(&restore, "election-timeout");
    m1.variables.clear();
    m1.set_up(&restore).wait_until_ready();
    assert!(rejects(&m1, &shop));
}

#[test]
fn a_revocation_outlasts_a_restore_with_an_older_copy_of_the_authority() {
    let [mut m1] = cluster(&[]);
    for line in ["credentials add shop", "snapshot save backup.db"] {
        m1.ctl(line).check(0, &[]);
    }
    let shop = m1.home.join("shop");
    copy_folder(&m1.certs(), &m1.home.join("saved"));
    m1.ctl("credentials revoke shop").check(0, &[]);
    until("it is rejected", || rejects(&m1, &shop).then_some(()).ok_or(String::new()));
    m1.kill();

    m1.set_up(&["init", "--restore=backup.db", "--reset", "--authority=saved"]).wait_until_ready();
    assert!(rejects(&m1, &shop));
}

#[test]
fn a_machine_that_joins_a_restored_cluster_brings_its_revocations() {
    let [mut m1, mut m2, mut m3] = cluster(&[]);
    for line in ["credentials add shop", "snapshot save backup.db"] {
        m1.ctl(line).check(0, &[]);
    }
    let shop = m1.home.join("shop");
    m1.kill();
    m2.ctl("credentials revoke shop").check(0, &[]);
    until("it is rejected", || rejects(&m2, &shop).then_some(()).ok_or(String::new()));
    m2.kill();
    m3.kill();

    m1.set_up(&["init", "--restore=backup.db", "--reset"]).wait_until_ready();
    m2.set_up(&["join", &m1.token(), "--reset"]).wait_until_ready();
    assert!(rejects(&m2, &shop));
    until("the other member rejects it too", || rejects(&m1, &shop).then_some(()).ok_or(String::new()));
}
