//! A slow or stalled disk delays only what needs it.

use kvorum_testkit::http;
use kvorum_testkit::process::Member;
use kvorum_testkit::slow_disk::{ALL_FILES, BACKEND_FILES, LOG_FILES, SyncTime};
use tokio::net::UnixDatagram;

use super::*;

/// Entries of another member arrive during every sync, so there is always more to write.
async fn replies_need_no_pause_in_writes(slow: usize) {
    let Some(stage) = Stage::start(3, &[]).await else { return };
    stage.disks[slow].set_sync_time(SyncTime::Fixed(Duration::from_millis(300)));
    keep_writing(stage.cluster.client(OTHER_FOLLOWER));
    let client = stage.cluster.client(slow);
    for number in 0..5 {
        in_time("a put is answered", client.put("key", number.to_string())).await;
        assert_eq!(in_time("a read is answered", client.get("key")).await, Some(number.to_string()));
    }
}

#[tokio::test]
async fn a_slow_follower_replies_while_writes_keep_arriving() {
    replies_need_no_pause_in_writes(FOLLOWER).await;
}

#[tokio::test]
async fn a_slow_leader_replies_while_writes_keep_arriving() {
    replies_need_no_pause_in_writes(LEADER).await;
}

/// A single member under systemd's watchdog, whose disk was fast until a sync stalled.
struct StalledMember {
    member: Member,
    disk: SlowDisk,
    systemd: UnixDatagram,
}

impl StalledMember {
    async fn start(files: &'static str) -> Option<StalledMember> {
        let mut member = Member::prepare(&tools::server_under_test(), &[]);
        let disk = tools::or_skip(SlowDisk::new())?;
        let socket = member.folder().join("notify");
        let systemd = UnixDatagram::bind(&socket).expect("the folder takes a socket");
        member
            .set_environment(vec![("NOTIFY_SOCKET".into(), socket.into()), ("WATCHDOG_USEC".into(), "2000000".into())]);
        member.set_disk(&disk);
        member.restart().expect("the member starts");
        member.client().put("key", "before").await;
        disk.stall(files);
        let client = member.client();
        tokio::spawn(async move { client.try_put(put("stalled", "")).await });
        eventually(|| disk.has_stalled_sync()).await;
        Some(StalledMember { member, disk, systemd })
    }

    async fn status_of(&self, path: &'static str) -> u16 {
        let url = self.member.url().to_owned();
        in_time(path, tokio::task::spawn_blocking(move || http::get(&url, path).0)).await.expect("a response")
    }

    async fn wait_for_health(&self, status: u16) {
        for path in ["/health", "/readyz"] {
            until(&format!("{path} answers {status}"), async || match self.status_of(path).await {
                found if found == status => Ok(()),
                found => Err(found),
            })
            .await;
        }
    }

    async fn assert_alive(&self) {
        // The first connection is that of the stalled put.
        for client in [self.member.client(), Client::new(self.member.url())] {
            let range = pb::RangeRequest { serializable: true, ..key_range("key") };
            let read = in_time("a serializable read is answered", client.kv().range(range)).await;
            assert_eq!(read.expect("it succeeds").into_inner().kvs[0].value, "before");
        }
        for path in ["/livez", "/metrics"] {
            assert_eq!(self.status_of(path).await, 200, "{path}");
        }
        let mut message = [0; 256];
        while self.systemd.try_recv(&mut message).is_ok() {}
        // The first may have been on its way.
        for _ in 0..2 {
            until("the watchdog is notified", async || {
                let length = self.systemd.recv(&mut message).await.map_err(|error| error.to_string())?;
                let text = String::from_utf8_lossy(&message[..length]);
                if text.starts_with("WATCHDOG=1") { Ok(()) } else { Err(text.into_owned()) }
            })
            .await;
        }
        assert!(self.disk.has_stalled_sync());
    }
}

async fn is_alive_but_not_ready(files: &'static str) {
    let Some(stalled) = StalledMember::start(files).await else { return };
    stalled.assert_alive().await;
    stalled.wait_for_health(503).await;
    stalled.assert_alive().await;
    stalled.disk.resume();
    stalled.wait_for_health(200).await;
    stalled.member.client().put("key", "after").await;
}

#[tokio::test]
async fn a_member_whose_log_stalls_is_alive_but_not_ready() {
    is_alive_but_not_ready(LOG_FILES).await;
}

#[tokio::test]
async fn a_member_whose_whole_disk_stalls_is_alive_but_not_ready() {
    is_alive_but_not_ready(ALL_FILES).await;
}

#[tokio::test]
async fn a_member_whose_backend_stalls_is_alive_and_takes_writes() {
    let Some(stalled) = StalledMember::start(BACKEND_FILES).await else { return };
    stalled.assert_alive().await;
    stalled.member.client().put("meanwhile", "written").await;
    assert_eq!(stalled.member.client().get("meanwhile").await.as_deref(), Some("written"));
    stalled.wait_for_health(200).await;
    stalled.assert_alive().await;
}

#[tokio::test]
async fn a_member_gets_a_database_although_the_backend_of_the_leader_stalls() {
    let flags = ["--snapshot-count=20", "--snapshot-catchup-entries=5", "--max-wals=1", "--wal-segment-bytes=5000"];
    let Some(Stage { cluster, disks, .. }) = &mut Stage::start(3, &[&flags[..], &[QUICK_ELECTIONS]].concat()).await
    else {
        return;
    };
    cluster.members[OTHER_FOLLOWER].kill();
    let client = cluster.client(LEADER);
    let first_log_file = cluster.members[LEADER].folder().join("data/member/wal/0000000000000000-0000000000000000.wal");
    assert!(first_log_file.exists());
    until("the log is purged", async || {
        client.try_put(put("key", "v".repeat(500))).await.map_err(|status| status.to_string())?;
        if first_log_file.exists() { Err("its first file".to_owned()) } else { Ok(()) }
    })
    .await;
    disks[LEADER].stall(BACKEND_FILES);
    wait_for_write(&client).await;
    eventually(|| disks[LEADER].has_stalled_sync()).await;
    cluster.members[OTHER_FOLLOWER].launch().expect("the member starts");
    wait_for_write(&cluster.client(OTHER_FOLLOWER)).await;
}
