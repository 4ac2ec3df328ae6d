//! Go's client, our client and `kvorumctl` behind nginx and HAProxy. A proxy passes on whole connections, or only the
//! calls whose paths etcd has.

use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Child, Command};

use futures_util::future::try_join_all;
use kvorum_client::{Client, Config};
use kvorum_testkit::ports::free_address;
use kvorum_testkit::process::Member;
use kvorum_testkit::{Folder, command, tools, wait};

use super::sizes::{self, LITTLE_MEMORY, SIZES, WRITERS};

/// In these settings, `FRONT` is the proxy's address, `BACK` the member's, and `FOLDER` a place for files.
// Without workers, nginx does not change its user. But the default one must exist, and Debian lacks its group.
const NGINX: &str = "user root; daemon off; master_process off; pid FOLDER/pid; error_log stderr; events {}";
const NGINX_MODULE: &str = "load_module lib/nginx/modules/ngx_stream_module.so;";
const NGINX_BY_CONNECTION: &str = "stream { server { listen FRONT; proxy_pass BACK; } }";
const NGINX_BY_PATH: &str = r"
http {
    access_log off;
    client_max_body_size 0;
    server {
        listen FRONT;
        http2 on;
        root FOLDER;
        location ~ ^/(etcdserverpb|v3lockpb|v3electionpb)\. { grpc_pass BACK; }
    }
}";

const HAPROXY: &str = "
defaults
    timeout connect 1m
    timeout client 10m
    timeout server 10m";
const HAPROXY_BY_CONNECTION: &str = "
listen etcd
    bind FRONT
    server member BACK
";
const HAPROXY_BY_PATH: &str = "
    mode http
frontend clients
    bind FRONT proto h2
    use_backend etcd if { path_beg /etcdserverpb. /v3lockpb. /v3electionpb. }
backend etcd
    server member BACK proto h2
";

/// A new member behind a proxy. Dropping this ends both.
struct Proxied {
    proxy: Child,
    front: SocketAddr,
    _member: Member,
}

impl Proxied {
    /// The last argument of `proxy` is the flag for a file with `settings`.
    async fn start(server: &Path, flags: &[&str], proxy: &[&str], settings: &str) -> Self {
        let member = Member::start(server, &[flags, &["--unsafe-no-fsync"]].concat()).expect("the server must start");
        let (front, folder): (_, &Folder) = (free_address(), member.folder());
        let settings = settings.replace("FRONT", &front.to_string()).replace("BACK", &member.url()["http://".len()..]);
        let file = folder.file("proxy.conf");
        std::fs::write(&file, settings.replace("FOLDER", &folder.path().to_string_lossy())).expect("it is writable");

        let proxy = Command::new(proxy[0]).args(&proxy[1..]).arg(file).spawn().expect("the proxy starts");
        let proxied = Self { proxy, front, _member: member };
        wait::until("the proxy listens", async || TcpStream::connect(front)).await;
        proxied
    }

    fn url(&self) -> String {
        format!("http://{}", self.front)
    }
}

impl Drop for Proxied {
    fn drop(&mut self) {
        self.proxy.kill().ok();
        self.proxy.wait().ok();
    }
}

/// What the programs of [`sizes`] do, with our client.
async fn put_list_and_watch(url: &str) {
    let client = Client::connect_with(Config::new([url]).request_timeout(wait::LONG)).await.expect("it connects");
    let mut watch = client.watch("r").prefix().await.expect("a watch");
    for size in SIZES {
        let puts = (0..WRITERS).map(|writer| client.put(format!("r{writer}"), vec![0; size]).into_future());
        try_join_all(puts).await.expect("all puts succeed");

        let listed = client.get("r").prefix().await.expect("a list").kvs;
        let mut watched = Vec::new();
        while watched.len() < WRITERS {
            let response = watch.next().await.expect("the watch goes on").expect("a response");
            watched.extend(response.events.into_iter().filter_map(|event| event.kv));
        }
        for kvs in [listed, watched] {
            assert_eq!(Vec::from_iter(kvs.iter().map(|kv| kv.value.len())), [size; WRITERS]);
        }
    }
}

async fn check(proxy: &[&str], settings: &[&str]) {
    let tools = tools::program(proxy[0]).and_then(|_| Ok((tools::etcd()?, tools::go_program("sizes")?)));
    let Some((etcd, go)) = tools::or_skip(tools) else { return };
    let settings = settings.concat();
    let run_go = |proxied: &Proxied| sizes::run(&Command::new(&go), &proxied.url(), 1, None).expect("it succeeds");
    let expected = run_go(&Proxied::start(&etcd, &[], proxy, &settings).await);

    for flags in [&[][..], &[LITTLE_MEMORY]] {
        let proxied = Proxied::start(&tools::server_under_test(), flags, proxy, &settings).await;
        assert_eq!(run_go(&proxied), expected);
        put_list_and_watch(&proxied.url()).await;

        let mut lock = command::kvorumctl();
        lock.args(["--endpoints", &proxied.url(), "lock", "name", "echo", "locked"]);
        command::finish(lock, "").check(0, &["locked"]);
    }
}

#[tokio::test]
async fn nginx_by_connection() {
    check(&["nginx", "-e", "stderr", "-c"], &[NGINX_MODULE, NGINX, NGINX_BY_CONNECTION]).await;
}

#[tokio::test]
async fn nginx_by_path() {
    check(&["nginx", "-e", "stderr", "-c"], &[NGINX, NGINX_BY_PATH]).await;
}

#[tokio::test]
async fn haproxy_by_connection() {
    check(&["haproxy", "-db", "-f"], &[HAPROXY, HAPROXY_BY_CONNECTION]).await;
}

#[tokio::test]
async fn haproxy_by_path() {
    check(&["haproxy", "-db", "-f"], &[HAPROXY, HAPROXY_BY_PATH]).await;
}
