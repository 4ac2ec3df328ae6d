//! A server with S3's API: SeaweedFS (`weed`), on free ports of the loopback interface and with its telemetry off.

use std::ffi::OsString;
use std::fs;
use std::process::{Child, Command, Stdio};
use std::time::Instant;

use serde_json::json;

use crate::Folder;
use crate::ports::free_port;
use crate::tools::{or_skip, program};
use crate::wait::{LONG, POLL_INTERVAL};

pub const BUCKET: &str = "backups";
pub const ACCESS_KEY: &str = "test-access-key";
pub const SECRET_KEY: &str = "test-secret-key";

/// A running server with the empty bucket [`BUCKET`]. Dropping it kills the process.
pub struct S3 {
    child: Child,
    port: u16,
    /// The Unix sockets by which its parts reach each other. It chooses their paths.
    sockets: Vec<String>,
    folder: Folder,
}

impl S3 {
    /// `None` if the test is skipped because `weed` is not installed.
    ///
    /// # Panics
    /// If the server does not start.
    pub fn start() -> Option<S3> {
        let mut command = Command::new(or_skip(program("weed"))?);
        let folder = Folder::new();
        // Without the action Admin, a write to a missing bucket does not create it.
        let credentials = [json!({"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY})];
        let user = json!({"name": "test", "credentials": credentials, "actions": ["Read", "Write", "List"]});
        let anonymous = json!({"name": "anonymous", "actions": [format!("Write:{BUCKET}")]});
        let identities = json!({"identities": [user, anonymous]});
        fs::write(folder.file("s3.json"), identities.to_string()).expect("the folder is writable");
        let log = fs::File::create(folder.file("log")).expect("the folder is writable");
        command.current_dir(folder.path()).env_clear().env("HOME", folder.path()).stdin(Stdio::null());
        command.stdout(Stdio::null()).stderr(log).args(["-logtostderr", "server", "-dir=."]);
        command.args(["-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false", "-master.peers=none"]);
        command.args(["-master.volumeSizeLimitMB=64", "-volume.max=32", "-volume.minFreeSpace=1MiB"]);
        command.args(["-filer.localSocket=filer.sock", "-s3", "-s3.config=s3.json", "-s3.localSocket=s3.sock"]);
        command.args(["-s3.port.iceberg=0", "-s3.iam=false"]);
        let mut sockets = Vec::new();
        let [_, _, filer, port] = ["master", "volume", "filer", "s3"].map(|part| {
            let port = free_port();
            let grpc_port = free_port();
            command.args([format!("-{part}.port={port}"), format!("-{part}.port.grpc={grpc_port}")]);
            sockets.push(format!("/tmp/seaweedfs-{part}-grpc-{grpc_port}.sock"));
            port
        });
        let mut server = S3 { child: command.spawn().expect("weed starts"), port, sockets, folder };
        // A first file makes the bucket. The first write through S3 waits for over 10 s, which no test's request
        // should.
        let file = format!("/buckets/{BUCKET}/first");
        server.wait_for(filer, "PUT", &file, 201);
        server.wait_for(port, "PUT", &format!("/{BUCKET}/first"), 200);
        server.wait_for(filer, "DELETE", &file, 204);
        Some(server)
    }

    /// The location of an archive in the bucket.
    pub fn url(&self, prefix: &str) -> String {
        format!("s3://{BUCKET}/{prefix}?endpoint=http://127.0.0.1:{}", self.port)
    }

    /// The environment with the credentials.
    pub fn variables(&self) -> Vec<(String, OsString)> {
        vec![("AWS_ACCESS_KEY_ID".into(), ACCESS_KEY.into()), ("AWS_SECRET_ACCESS_KEY".into(), SECRET_KEY.into())]
    }

    fn wait_for(&mut self, port: u16, method: &str, path: &str, status: u16) {
        let target = format!("{method} {path}");
        let ask = || crate::http::send(&format!("127.0.0.1:{port}"), &target, &[], "x");
        let began = Instant::now();
        while !ask().is_ok_and(|(code, _)| code == status) {
            let is_running = self.child.try_wait().is_ok_and(|status| status.is_none());
            assert!(is_running && began.elapsed() < LONG, "weed did not start; see {}", self.folder.file("log"));
            std::thread::sleep(10 * POLL_INTERVAL);
        }
    }
}

impl Drop for S3 {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
        for socket in &self.sockets {
            fs::remove_file(socket).ok();
        }
    }
}
