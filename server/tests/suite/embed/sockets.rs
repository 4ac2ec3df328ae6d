//! Members and clients that connect through sockets in the file system.

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;

#[test]
fn clients_and_members_use_unix_sockets() {
    run(async {
        let mut cluster = Cluster::prepare(3, with_value_budget);
        for Member { config, .. } in &mut cluster.members {
            let socket = |name: &str| vec![url(&format!("unix://{}.{name}", config.files.data_dir.display()))];
            let clients = socket("clients");
            let metrics = socket("metrics");
            let peers = socket("peers");
            config.listen.advertise_client_urls.clone_from(&clients);
            config.listen.listen_client_urls = clients;
            config.listen.listen_metrics_urls = metrics;
            config.listen.listen_peer_urls = peers;
        }
        let mut cluster = Cluster::of(cluster.members);
        cluster.start_all();
        cluster.client(0).put("a", "1").await;
        assert_eq!(cluster.client(1).get("a").await.as_deref(), Some("1"));
        cluster.agree().await;
        let request = pb::MemberListRequest { linearizable: true };
        let listed =
            cluster.client(0).cluster().member_list(request).await.expect("a member list").into_inner().members;
        let urls = |index: usize| {
            let listen = &cluster.members[index].config.listen;
            (listen.listen_peer_urls[0].to_string(), listen.listen_client_urls[0].to_string())
        };
        for index in 0..3 {
            let (peer, client) = urls(index);
            assert!(
                listed
                    .iter()
                    .any(|member| member.peer_urls == [peer.as_str()] && member.client_urls == [client.as_str()])
            );
        }
        let metrics = cluster.members[0].config.listen.listen_metrics_urls[0].socket_path().expect("a socket");
        let mut socket = tokio::net::UnixStream::connect(&metrics).await.expect("connected");
        socket.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").await.expect("sent");
        let mut page = String::new();
        socket.read_to_string(&mut page).await.expect("an answer");
        assert!(page.contains("etcd_server_has_leader 1\n"), "{page}");
        cluster.members[0].stop();
        assert!(!Path::new(&metrics).exists());
        cluster.members[0].restart();
    });
}

#[test]
fn own_urls_with_one_address_share_it_or_are_both_named() {
    let folder = kvorum_testkit::Folder::new();
    let port = kvorum_testkit::ports::free_address();
    let port = port.to_string().replace("127.0.0.1:", "");
    let start = |flags: &str| {
        let flags = flags.replace("PORT", &port);
        kvorum_server::embed::start_with_flags(folder.join("data"), &flags.split(' ').collect::<Vec<_>>())
    };
    let flags = "--listen-client-urls=http://localhost:PORT --listen-metrics-urls=http://127.0.0.1:PORT";
    let error = start(flags).err().expect("the address is taken");
    assert!(["http://localhost:", "http://127.0.0.1:"].iter().all(|url| error.to_string().contains(url)), "{error}");
    assert_eq!(error.address_in_use(), None, "no other program is to blame");
    start("--listen-client-urls=http://localhost:PORT,http://127.0.0.1:PORT").expect("the URLs share a port");
}
