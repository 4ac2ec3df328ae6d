//! `Maintenance.Snapshot`: the contents of the stream, and that nothing remains after a client disconnects.

use kvorum_config::CopyLimits;
use kvorum_disk::RealFileSystem;
use kvorum_disk::bolt::{BoltFile, snapshot};

use super::*;

const BLOB_BYTES: usize = 32 * 1024;

async fn begin(client: &Client) -> tonic::Streaming<pb::SnapshotResponse> {
    client.maintenance().snapshot(pb::SnapshotRequest {}).await.expect("a snapshot begins").into_inner()
}

#[test]
fn a_snapshot_stream_ends_with_the_digest_of_its_blobs() {
    run(async {
        let mut member = start();
        let client = member.client();
        for number in 0..40 {
            client.put(&format!("key-{number:02}"), &"v".repeat(number * 500)).await;
        }
        let revision = client.put("last", "one").await;
        let mut stream = begin(&client).await;
        let mut contents = Vec::new();
        let mut remaining = None;
        let mut last = pb::SnapshotResponse::default();
        while let Some(response) = stream.message().await.expect("the stream ends without an error") {
            if !contents.is_empty() && last.remaining_bytes > 0 {
                assert_eq!(last.blob.len(), BLOB_BYTES);
            }
            contents.extend_from_slice(&response.blob);
            assert_eq!(response.version, "3.7.0");
            assert!(response.header.is_none());
            if let Some(before) = remaining {
                let taken = if before == 0 { 0 } else { response.blob.len() as u64 };
                assert_eq!(response.remaining_bytes, before - taken);
            }
            remaining = Some(response.remaining_bytes);
            last = response;
        }
        assert_eq!((last.remaining_bytes, last.blob.len()), (0, snapshot::DIGEST_BYTES));
        let saved = member.folder().join("saved.db");
        std::fs::write(&saved, contents).expect("the snapshot can be saved");
        snapshot::verify_digest(&RealFileSystem, &saved).expect("the digest matches the blobs");
        let file = BoltFile::open(&RealFileSystem, &saved).expect("a database");
        let status = snapshot::status(&file).expect("a complete database");
        assert_eq!((status.revision, status.total_keys), (revision, 41), "the snapshot has the newest revision");
        until_value("no copy is open", || open_copies(member.data_dir()), |count| *count == 0).await;
        member.stop();
    });
}

/// Writes more than the flow-control windows and queues between disk and client can hold.
async fn fill(client: &Client) {
    for number in 0..10 {
        client.put(&format!("key-{number}"), &"v".repeat(1_000_000)).await;
    }
}

/// Once, four backups that nobody read prevented every other client from making one.
#[test]
fn backups_that_nobody_reads_give_way_to_others() {
    run(async {
        let stall_max_while_others_wait = Duration::from_millis(50);
        let copy_limits = CopyLimits { stall_max_while_others_wait, ..CopyLimits::default() };
        let member = start_with(|config| config.requests.copy_limits = copy_limits);
        let client = member.client();
        fill(&client).await;
        let mut unread = Vec::new();
        for _ in 0..4 {
            // On separate connections, whose flow-control windows they fill.
            let mut stream = begin(&Client::new(&member.client_url())).await;
            stream.message().await.expect("a message").expect("not the end of the stream");
            unread.push(stream);
        }
        let metric = || member.core().metrics.open_read_transactions.value();
        until_value(
            "four copies are open and counted",
            || (open_copies(member.data_dir()), metric()),
            |counts| *counts == (4, 4),
        )
        .await;
        let mut backup = begin(&Client::new(&member.client_url())).await;
        while backup.message().await.expect("the backup is sent").is_some() {}
        // Only as many stalled backups are ended as needed.
        let mut ended_early = 0;
        for mut stream in unread {
            let ended = loop {
                match stream.message().await {
                    Ok(Some(_)) => {}
                    Ok(None) => break None,
                    Err(status) => break Some(status),
                }
            };
            if let Some(status) = ended {
                assert_eq!(status.message(), "the client stopped reading the database snapshot");
                ended_early += 1;
            }
        }
        assert!(ended_early > 0);
        until_value("no copy is counted", metric, |count| *count == 0).await;
    });
}

/// Counts the read transactions of the member's database. LMDB lists them in its lock file: after a header,
/// one cache line for each reader, which begins with its transaction and its process.
fn open_copies(folder: &Path) -> usize {
    const LINE_BYTES: usize = 64;
    let table = std::fs::read(folder.join("member/backend/lock.mdb")).expect("the database has a lock file");
    let is_reading =
        |line: &&[u8; LINE_BYTES]| line[..8] != [0xff; 8] && line[8..12] == std::process::id().to_ne_bytes();
    table.as_chunks::<LINE_BYTES>().0.iter().filter(is_reading).count()
}

#[test]
fn a_backup_reserves_no_disk_space() {
    run(async {
        let copy_limits = CopyLimits { free_bytes_min: u64::MAX, ..CopyLimits::default() };
        let member = start_with(|config| config.requests.copy_limits = copy_limits);
        let mut backup = begin(&member.client()).await;
        let mut last = Vec::new();
        while let Some(response) = backup.message().await.expect("the backup is sent") {
            last = response.blob.to_vec();
        }
        assert_eq!(last.len(), snapshot::DIGEST_BYTES);
    });
}

#[test]
fn disconnected_clients_leave_no_database_copies() {
    run(async {
        let mut member = start();
        let client = member.client();
        // More than the flow-control windows and queues between disk and client can hold.
        for number in 0..30 {
            client.put(&format!("key-{number}"), &"v".repeat(1_000_000)).await;
        }
        // More than may run at once: each client that disconnects makes room for another.
        for _ in 0..6 {
            let mut stream = begin(&client).await;
            let first = stream.message().await.expect("a message").expect("not the end of the stream");
            assert!(first.remaining_bytes > 0);
            assert!(open_copies(member.data_dir()) > 0);
        }
        until_value("no copy is open", || open_copies(member.data_dir()), |count| *count == 0).await;
        let names = std::fs::read_dir(member.data_dir().join("member/snap")).expect("the folder exists");
        assert_eq!(names.count(), 0);
        // A snapshot in progress when the member stops ends with an error.
        let mut stream = begin(&client).await;
        stream.message().await.expect("a message");
        member.stop();
        let ended = loop {
            match stream.message().await {
                Ok(Some(_)) => {}
                Ok(None) => panic!("an interrupted snapshot ended without an error"),
                Err(status) => break status,
            }
        };
        assert_eq!(ended.code(), tonic::Code::Unavailable, "{ended}");
    });
}
