//! Refuses, one at a time, the system calls that Kvorum makes and etcd does not need. The list comes from comparing
//! `strace` of both. It leaves out the calls that only stand in for one of etcd's, such as `mkdir` for `mkdirat`.

use kvorum_api::etcdserverpb as pb;
use kvorum_testkit::command::{self, Outcome};
use kvorum_testkit::process::{Member, prepare_to_join};
use kvorum_testkit::refused_call::{RefusedCall, When};
use kvorum_testkit::tools;
use libc::{EINVAL, ENOLCK, ENOSYS, EOPNOTSUPP, EPERM};

use crate::support::save;

const NO_OFD_LOCKS: RefusedCall =
    RefusedCall { number: libc::SYS_fcntl, when: When::ArgumentIs(1, libc::F_OFD_SETLK), errno: EINVAL };

macro_rules! refuse_each {
    ($($(#[$attribute:meta])* $name:ident: $number:ident, $when:expr, $errno:expr;)*) => {$(
        #[tokio::test]
        $(#[$attribute])*
        async fn $name() {
            live_without(RefusedCall { number: libc::$number, when: $when, errno: $errno }).await;
        }
    )*};
}

refuse_each! {
    ofd_locks: SYS_fcntl, NO_OFD_LOCKS.when, EINVAL;
    lock_queries: SYS_fcntl, When::ArgumentIs(1, libc::F_GETLK), EINVAL;
    direct_reads: SYS_openat, When::ArgumentHasBits(2, libc::O_DIRECT), EOPNOTSUPP;
    unnamed_files: SYS_openat, When::ArgumentHasBits(2, libc::O_TMPFILE), EOPNOTSUPP;
    // This is the answer of FUSE while a removed file in the folder is open.
    removal_of_folders: SYS_unlinkat, When::ArgumentIs(2, libc::AT_REMOVEDIR), libc::ENOTEMPTY;
    #[cfg(target_arch = "x86_64")]
    sync_file_range: SYS_sync_file_range, When::Always, ENOSYS;
    #[cfg(target_arch = "x86_64")]
    fadvise: SYS_fadvise64, When::Always, ENOSYS;
    #[cfg(target_arch = "x86_64")]
    lchown: SYS_lchown, When::Always, EPERM;
    madvise: SYS_madvise, When::Always, EINVAL;
    statfs: SYS_statfs, When::Always, ENOSYS;
    fstatfs: SYS_fstatfs, When::Always, ENOSYS;
    statx: SYS_statx, When::Always, ENOSYS;
    prctl: SYS_prctl, When::Always, EINVAL;
    getpriority: SYS_getpriority, When::Always, EPERM;
    setpriority: SYS_setpriority, When::Always, EPERM;
    sched_setattr: SYS_sched_setattr, When::Always, ENOSYS;
    sysinfo: SYS_sysinfo, When::Always, ENOSYS;
    tcp_user_timeout: SYS_setsockopt, When::ArgumentIs(2, libc::TCP_USER_TIMEOUT), libc::ENOPROTOOPT;
}

fn prepare(call: RefusedCall) -> Member {
    let mut member = Member::prepare(&tools::server_under_test(), &["--scrub-interval=1s"]);
    member.refuse(call);
    member
}

fn run_tool(call: RefusedCall, arguments: &[&str]) -> Outcome {
    let mut tool = command::kvorumutl();
    call.apply_to(tool.args(arguments));
    command::finish(tool, "")
}

async fn start_with_key(member: &mut Member) {
    member.restart().expect("the member starts");
    let request = pb::RangeRequest { key: "key".into(), serializable: true, ..pb::RangeRequest::default() };
    let found = member.client().kv().range(request).await.expect("the member answers");
    assert_eq!(found.into_inner().kvs[0].value, "value");
}

/// A start, both kinds of defragmentation, a take-over, a restore, a join and a scrub.
async fn live_without(call: RefusedCall) {
    let [mut first, mut heir, mut restored, mut joiner] = [call; 4].map(prepare);
    let data = |member: &Member| member.folder().file("data");
    first.restart().expect("the member starts");
    first.client().put("key", "value").await;
    first.client().maintenance().defragment(pb::DefragmentRequest {}).await.expect("it is defragmented");
    first.stop();
    run_tool(call, &["defrag", "--data-dir", &data(&first)]).check(0, &[]);

    run_tool(call, &["export", "--data-dir", &data(&first), "--to", &data(&heir)]).check(0, &[]);
    start_with_key(&mut heir).await;
    heir.until_logged("took over the data of etcd").await;

    let backup = heir.folder().file("backup.db");
    save(&heir, backup.as_ref()).await;
    let url = restored.peer_url();
    let (cluster, urls) = (format!("--initial-cluster=default={url}"), format!("--initial-advertise-peer-urls={url}"));
    run_tool(call, &["snapshot", "restore", &backup, "--data-dir", &data(&restored), &cluster, &urls]).check(0, &[]);
    start_with_key(&mut restored).await;

    // The log of a restored member lacks the key, so the new member gets a database.
    let request = pb::MemberAddRequest { peer_urls: vec![joiner.peer_url().to_owned()], is_learner: true };
    let added = restored.client().cluster().member_add(request).await.expect("the learner is added");
    joiner.name = "joiner".to_owned();
    prepare_to_join(&mut joiner, &added.into_inner().members);
    start_with_key(&mut joiner).await;

    heir.until_logged("scrubbed the database").await;
}

#[tokio::test]
async fn without_ofd_locks_a_log_still_has_one_writer() {
    let [mut first, mut second] = [NO_OFD_LOCKS; 2].map(prepare);
    first.restart().expect("the member starts");
    second.set_flags(vec![format!("--wal-dir={}", first.folder().file("data/member/wal"))]);
    let error = second.restart().expect_err("the log is in use");
    assert!(error.contains("locked"), "{error}");
    first.client().put("key", "value").await;
}

/// NFS does not share the lock of a folder between machines. Here, a link leads past that lock.
#[tokio::test]
async fn without_ofd_locks_a_tool_still_finds_the_database_in_use() {
    let mut member = prepare(NO_OFD_LOCKS);
    member.restart().expect("the member starts");
    std::os::unix::fs::symlink("data/member", member.folder().join("member")).expect("the folder is writable");
    run_tool(NO_OFD_LOCKS, &["defrag", "--data-dir", &member.folder().file("")]).check(1, &["is in use"]);
}

/// LMDB cannot protect its readers without these.
#[tokio::test]
async fn without_record_locks_or_shared_maps_a_start_fails_and_keeps_the_data() {
    let shared_map = When::ArgumentHasBits(3, libc::MAP_SHARED);
    let mut member = prepare(NO_OFD_LOCKS);
    member.restart().expect("the member starts");
    member.client().put("key", "value").await;
    member.stop();

    member.set_flags(vec!["--auto-repair".to_owned()]);
    for call in [
        RefusedCall { number: libc::SYS_fcntl, when: When::ArgumentIs(1, libc::F_SETLK), errno: ENOLCK },
        RefusedCall { number: libc::SYS_mmap, when: shared_map, errno: libc::ENODEV },
    ] {
        member.refuse(call);
        let error = member.restart().expect_err("the call is needed");
        assert!(error.contains(&format!("os error {}", call.errno)), "{error}");
        assert!(!member.folder().join("data/repair").exists(), "{error}");
    }
    member.refuse(NO_OFD_LOCKS);
    start_with_key(&mut member).await;
}
