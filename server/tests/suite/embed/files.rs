//! The `.snap` files, which record a log position: when they are written, how many are kept, and starting from them.
//! Also the permissions of a member's files.

use super::*;

fn names(folder: &Path, extension: &str) -> Vec<String> {
    let entries = std::fs::read_dir(folder).expect("the folder exists");
    let names = entries.map(|entry| entry.expect("an entry").file_name().into_string().expect("text"));
    let mut names: Vec<String> = names.filter(|name| name.ends_with(extension)).collect();
    names.sort();
    names
}

#[test]
fn snapshots_are_written_and_old_files_purged() {
    run(async {
        let mut member = start_with(|config| {
            config.files.snapshot_count = 50;
            config.files.max_snapshots = 3;
            config.files.max_wals = 2;
        });
        let client = member.client();
        let snapshots = member.data_dir().join("member/snap");
        let mut first_seen = Vec::new();
        // Each round writes more entries than `snapshot_count`; the snapshot follows the next backend commit.
        for round in 0..6 {
            for number in 0..60 {
                client.put(&format!("key-{number}"), &round.to_string()).await;
            }
            let newest_before = first_seen.last().cloned();
            until_value(
                "there is a newer snapshot file",
                || names(&snapshots, ".snap"),
                |names| names.last() > newest_before.as_ref(),
            )
            .await;
            first_seen = names(&snapshots, ".snap");
        }
        until_value("three snapshot files are left", || names(&snapshots, ".snap"), |names| names.len() == 3).await;
        // The contents are for members of release 3.6, which start from them.
        let newest = names(&snapshots, ".snap").pop().expect("three of them");
        let contents = std::fs::read(snapshots.join(newest)).expect("a snapshot file");
        let contents = String::from_utf8_lossy(&contents);
        assert!(
            contents.contains(r#""/0/members/8e9e05c52164694d/attributes""#) && contents.contains(r#""Value":"3.7.0""#)
        );
        let before = client.fingerprint().await;
        member.stop();
        let newest = names(&snapshots, ".snap").pop();
        let kept = names(&snapshots, ".snap").len();
        assert!((3..=4).contains(&kept), "{kept} snapshot files");
        member.restart();
        let client = member.client();
        assert_eq!(client.fingerprint().await, before);
        assert_eq!(client.get("key-7").await.as_deref(), Some("5"));
        client.put("after", "1").await;
        member.stop();
        assert!(names(&snapshots, ".snap").pop() >= newest);
        assert!(!names(&member.data_dir().join("member/wal"), ".wal").is_empty());
        member.restart();
        let client = member.client();
        assert_eq!(client.get("after").await.as_deref(), Some("1"));
    });
}

/// Snapshots that depend only on the number of entries would let large entries, even refused ones, fill the disk.
#[test]
fn large_entries_bring_snapshots_as_well() {
    run(async {
        let member = start_with(|config| {
            config.files.wal_segment_bytes = 100_000;
            config.files.max_wals = 1;
            config.store.quota_backend_bytes = None;
        });
        let client = member.client();
        let value = "v".repeat(50_000);
        for _ in 0..20 {
            client.put("key", &value).await;
        }
        let snapshots = member.data_dir().join("member/snap");
        until_value("there is a snapshot file", || names(&snapshots, ".snap"), |names| !names.is_empty()).await;
    });
}

/// Segments end at 64 MiB; those before the newest snapshot are deleted, down to `max_wals`.
#[test]
fn old_segments_of_the_log_are_purged() {
    run(async {
        let mut member = start_with(|config| {
            config.files.snapshot_count = 5;
            config.files.max_wals = 1;
            config.files.unsafe_no_fsync = true;
            config.store.quota_backend_bytes = None;
        });
        let client = member.client();
        let wal = member.data_dir().join("member/wal");
        let value = "v".repeat(1_500_000);
        for number in 0..100 {
            client.put(&format!("key-{}", number % 3), &value).await;
        }
        until("only a later segment of the log is left", async || {
            client.put("small", "1").await;
            match &names(&wal, ".wal")[..] {
                [only] if !only.starts_with("0000000000000000-") => Ok(()),
                segments => Err(format!("{segments:?}")),
            }
        })
        .await;
        let before = client.fingerprint().await;
        member.restart();
        let client = member.client();
        assert_eq!(client.fingerprint().await, before);
    });
}

/// Every file and folder that the member creates is accessible only to its own user.
#[test]
fn cve_2020_15113_files_are_private() {
    run(async {
        // Neither the data folder nor its parent exists yet.
        let mut member = start_with(|config| {
            config.files.snapshot_count = 5;
            config.files.wal_dir = Some(config.files.data_dir.with_file_name("new/wal"));
            config.files.data_dir = config.files.data_dir.with_file_name("new/data");
        });
        let client = member.client();
        let data = member.data_dir().to_owned();
        let wal = data.with_file_name("wal");
        for number in 0..20 {
            client.put(&format!("key-{number}"), "1").await;
        }
        until_value(
            "there is a snapshot file",
            || names(&data.join("member/snap"), ".snap"),
            |names| !names.is_empty(),
        )
        .await;
        client.maintenance().defragment(pb::DefragmentRequest {}).await.expect("a defragmentation");
        member.stop();
        let mut folders = 0;
        let mut files = 0;
        check_private(&data, &mut folders, &mut files);
        check_private(&wal, &mut folders, &mut files);
        assert!(folders >= 5 && files >= 3, "{folders} folders, {files} files");
    });
}

pub fn check_private(path: &Path, folders: &mut usize, files: &mut usize) {
    use std::os::unix::fs::PermissionsExt;
    let metadata = std::fs::metadata(path).expect("the path exists");
    let mode = metadata.permissions().mode() & 0o777;
    if metadata.is_file() {
        *files += 1;
        return assert_eq!(mode, 0o600, "{}", path.display());
    }
    *folders += 1;
    assert_eq!(mode, 0o700, "{}", path.display());
    for entry in std::fs::read_dir(path).expect("a folder") {
        check_private(&entry.expect("an entry").path(), folders, files);
    }
}
