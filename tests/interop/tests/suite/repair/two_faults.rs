//! Two files of a member are lost, or damaged files meet an older copy of a disk.

use super::*;

#[test]
fn the_only_copy_of_a_write_is_kept_although_the_log_is_damaged() {
    for (is_cut, has_sound_database) in [(false, true), (true, true), (false, false)] {
        run(async {
            let mut cluster = Cluster::bootstrap(&[&Program::under_test(); 3], &[&QUICK[..], &[REPAIR]].concat()).await;
            let [holder, absent, older] = &mut cluster.members[..] else { panic!("three members") };
            // The absent member must know of nothing that the copy lacks, or the two would wait for the holder.
            absent.kill();
            copy_disk(older, "old");
            write(holder, "before").await;
            put_account(holder).await;
            // Unless the database has the write, a cut log looks like a torn one, and needs no repair.
            damage::settle(holder).await;
            holder.kill();
            if !has_sound_database {
                flip_bit(holder);
            }
            put_back(older, "old");

            let path = data(holder).join("member/wal/0000000000000000-0000000000000000.wal");
            let mut log = std::fs::read(&path).expect("it exists");
            let at = log.windows(VALUE.len()).position(|bytes| bytes == VALUE.as_bytes()).expect("it has the value");
            if is_cut {
                log[at / 4096 * 4096..].fill(0)
            } else {
                log[at] ^= 1
            }
            std::fs::write(path, log).expect("it is writable");

            absent.launch().expect("it starts");
            older.launch().expect("it starts");
            assert_eq!(read(absent, "account").await.1, None);
            holder.launch().expect("it starts");
            holder.until_logged("may be the only copy of these writes").await;
            assert!(kept_folders(holder).is_empty());
        });
    }
}

/// Removes all records after the one with the value. They only raise the commit index, so no sync has followed them.
fn lose_commit_record(member: &Member) {
    let path = data(member).join("member/wal/0000000000000000-0000000000000000.wal");
    let mut log = std::fs::read(&path).expect("it exists");
    let value_at = log.windows(VALUE.len()).position(|bytes| bytes == VALUE.as_bytes()).expect("it has the value");
    let mut end = 0;
    while end < value_at {
        let length = u32::from_le_bytes(*log[end..].first_chunk().expect("a frame")) as usize;
        end += 8 + length.next_multiple_of(8);
    }
    log[end..].fill(0);
    std::fs::write(path, log).expect("it is writable");
}

#[test]
fn a_commit_that_only_the_history_records_outlasts_a_rebuild_and_a_restart() {
    run(async {
        let mut cluster =
            Cluster::bootstrap(&[&Program::under_test(); 3], &["--backend-batch-interval=10ms", REPAIR]).await;
        cluster.move_leader(0).await;
        let [holder, absent, older] = &mut cluster.members[..] else { panic!("three members") };
        // The other two must lack nothing but the last write, or the log's own commit index would reveal the loss.
        write(holder, "before").await;
        for member in [&*absent, &*older] {
            read(member, "before").await;
        }
        absent.kill();
        older.signal(Signal::STOP);
        copy_files(older, "old");
        older.signal(Signal::CONT);

        holder.client().put("account", VALUE).await;
        put_back(older, "old");
        holder.stop();
        lose_commit_record(holder);
        flip_bit(holder);

        launch_again(holder).await;
        holder.kill();
        absent.launch().expect("it starts");
        older.launch().expect("it starts");
        assert_eq!(read(absent, "account").await.1, None);

        holder.launch().expect("it starts");
        holder.until_logged("lacks the committed log entry").await;
        assert_eq!(kept_folders(holder).len(), 1, "only the damaged database was moved");
    });
}

#[test]
fn an_older_copy_with_a_damaged_database_is_one_incident() {
    run(async {
        let mut cluster =
            Cluster::bootstrap(&[&Program::under_test(); 3], &["--backend-batch-interval=10ms", REPAIR]).await;
        cluster.move_leader(1).await;
        let [victim, other, _] = &mut cluster.members[..] else { panic!("three members") };
        put_account(victim).await;
        copy_disk(victim, "old");
        write(victim, "later").await;
        write(other, "last").await;

        put_back(victim, "old");
        flip_bit(victim);
        victim.launch().expect("it starts");
        assert_replaced(victim).await;
        assert_eq!(kept_folders(victim).len(), 2);
    });
}

#[test]
fn a_lone_member_that_has_lost_its_log_and_its_database_serves_no_empty_store() {
    run(async {
        let mut member = Member::start(&Program::under_test().binary, &[REPAIR]).expect("it starts");
        member.client().put("account", VALUE).await;
        member.stop();
        for folder in ["member/wal", "member/backend"] {
            std::fs::remove_dir_all(data(&member).join(folder)).expect("it exists");
        }
        assert!(member.restart().is_err(), "it serves");
        member.until_logged("show that this member has run").await;
    });
}

#[test]
fn an_older_copy_is_repaired_although_a_full_disk_has_left_its_notes_empty() {
    run(async {
        let mut cluster = cluster_with(&[REPAIR]).await;
        let [victim, other, _] = &mut cluster.members[..] else { panic!("three members") };
        copy_disk(victim, "old");
        write(victim, "later").await;
        write(other, "last").await;

        put_back(victim, "old");
        for note in ["member/rollback", "member/data-loss"] {
            std::fs::write(data(victim).join(note), "").expect("it is writable");
        }
        victim.launch().expect("it starts");
        assert_replaced(victim).await;
    });
}
