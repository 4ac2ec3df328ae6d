//! File systems and sandboxes that lack a system call, or answer it in their own way. `strace` gives their answers.

use std::path::Path;

use kvorum_api::etcdserverpb as pb;
use kvorum_testkit::process::Member;
use kvorum_testkit::{command, tools};

use crate::containers::with_mounts;

/// The arguments of `strace` that run a program with these options. The program remains the child of its caller.
fn traced<'a>(options: &[&'a str], program: &'a Path) -> Vec<&'a str> {
    [&["-D", "-f", "--seccomp-bpf", "-o", "/dev/null"], options, &[program.to_str().expect("a path in UTF-8")]].concat()
}

#[tokio::test]
async fn a_defragmentation_and_a_restore_need_no_hint() {
    let Some(strace) = tools::or_skip(tools::program("strace")) else { return };
    let refusing = ["--trace=sync_file_range,fadvise64", "--inject=sync_file_range,fadvise64:error=ENOSYS"];
    let mut member = Member::prepare(&tools::server_under_test(), &[]);
    member.set_program(&strace, &traced(&refusing, &tools::server_under_test()));
    member.restart().expect("the member starts");
    for _ in 0..20 {
        member.client().put("large", vec![0; 1_000_000]).await;
    }
    member.client().maintenance().defragment(pb::DefragmentRequest {}).await.expect("a defragmentation");

    let (backup, restored) = (member.folder().file("backup.db"), member.folder().file("restored"));
    tools::run(command::kvorumctl().args(["--endpoints", member.url(), "snapshot", "save", &backup]))
        .expect("a backup");
    let mut restore = command::of(&strace);
    restore.args(traced(&refusing, &tools::kvorumutl())).args([
        "snapshot",
        "restore",
        &backup,
        "--data-dir",
        &restored,
    ]);
    command::finish(restore, "").check(0, &[]);
}

#[tokio::test]
async fn a_file_system_without_a_size_is_not_full() {
    let member = Member::prepare(&tools::server_under_test(), &[]);
    let Some(mut member) = with_mounts(member, "mkdir data; mount -t ramfs none data") else { return };
    member.restart().expect("the member starts");
    member.client().maintenance().defragment(pb::DefragmentRequest {}).await.expect("a defragmentation");
}

#[tokio::test]
async fn a_tool_on_another_client_of_nfs_leaves_a_running_member_alone() {
    let Some(strace) = tools::or_skip(tools::program("strace")) else { return };
    let member = Member::start(&tools::server_under_test(), &[]).expect("the member starts");
    for _ in 0..2 {
        let mut defrag = command::of(&strace);
        defrag.args(traced(&["--trace=flock", "--inject=flock:retval=0"], &tools::kvorumutl()));
        defrag.args(["defrag", "--data-dir", &member.folder().file("data")]);
        command::finish(defrag, "").check(1, &["is in use"]);
        member.client().maintenance().defragment(pb::DefragmentRequest {}).await.expect("a defragmentation");
    }
}

#[tokio::test]
async fn a_take_over_locks_etcds_database_as_nfs_requires() {
    let Some(strace) = tools::or_skip(tools::program("strace")) else { return };
    let Some(etcd) = tools::or_skip(tools::released("etcd")) else { return };
    let mut member = Member::start(&etcd, &[]).expect("etcd starts");
    member.stop();

    let (calls, database) = (member.folder().file("calls"), member.folder().file("data/member/snap/db"));
    let options = ["-o", &calls, "-P", &database, "--trace=openat,flock"];
    member.set_program(&strace, &traced(&options, &tools::server_under_test()));
    member.restart().expect("the data are taken over");

    let calls = std::fs::read_to_string(&calls).expect("strace has written them");
    let locks = Vec::from_iter(calls.lines().zip(calls.lines().skip(1)).filter(|(_, call)| call.contains("LOCK_EX")));
    assert!(!locks.is_empty() && locks.iter().all(|(open, _)| open.contains("O_RDWR")), "{calls}");
}
