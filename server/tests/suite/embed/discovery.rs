//! Clusters whose members find each other through SRV records or a discovery service.

use kvorum_testkit::name_server::NameServer;
use kvorum_testkit::ports::free_port;

use super::*;

/// Prepares members that know only themselves.
fn strangers(count: usize, change: impl Fn(&mut Config)) -> Cluster {
    let mut cluster = Cluster::prepare(count, with_value_budget);
    for Member { config, .. } in &mut cluster.members {
        config.cluster.initial_cluster.clear();
        change(config);
        config.validate().expect("a valid configuration");
    }
    cluster
}

#[test]
fn members_find_each_other_in_srv_records() {
    run(async {
        let mut cluster = strangers(3, |config| config.discovery.srv_domain = "example.org".to_owned());
        let port = |member: &Member| member.config.listen.listen_peer_urls[0].port().expect("a port");
        let records = cluster.members.iter().map(|member| (0, 0, port(member), "localhost".to_owned())).collect();
        let server = NameServer::start([("_etcd-server._tcp.example.org", records)]);
        for Member { config, .. } in &mut cluster.members {
            config.discovery.name_servers = Some(vec![server.address()]);
            let advertised = config.listen.listen_peer_urls[0].to_string().replace("127.0.0.1", "localhost");
            config.listen.initial_advertise_peer_urls = vec![url(&advertised)];
        }
        cluster.start_all();
        cluster.client(0).put("a", "1").await;
        cluster.agree().await;
        // The records are needed only once.
        drop(server);
        cluster.members[0].restart();
        assert_eq!(cluster.client(0).get("a").await.as_deref(), Some("1"));
    });
}

/// Each text is etcd's, apart from the reason why a host has no address.
#[test]
fn srv_records_that_do_not_fit_stop_the_start() {
    let own = free_port();
    let other = free_port();
    let records = |port: u16| vec![(0, 0, port, "localhost".to_owned())];
    let server = NameServer::start([
        ("_etcd-server._tcp.others", records(other)),
        ("_etcd-server-ssl._tcp.scheme", records(own)),
        ("_etcd-server-blue._tcp.suffix", records(other)),
    ]);
    let address = server.address();
    let none = |service: &str, domain: &str| {
        format!(
            "error querying DNS SRV records for _{service} lookup _{service}._tcp.{domain} on {address}: no such host"
        )
    };
    for (domain, suffix, expected) in [
        ("others", "", "cannot find local etcd member \"a\" in SRV records".to_owned()),
        ("suffix", "blue", "cannot find local etcd member \"a\" in SRV records".to_owned()),
        ("missing", "", format!("{}\n{}", none("etcd-server-ssl", "missing"), none("etcd-server", "missing"))),
        (
            "scheme",
            "",
            format!(
                "error querying DNS SRV records for _etcd-server-ssl bootstrap at https://localhost:{own} from DNS for \
                 etcd-server-ssl has scheme mismatch with expected peer http://localhost:{own}\n{}",
                none("etcd-server", "scheme")
            ),
        ),
    ] {
        let mut member = prepare(|config| {
            config.name = "a".to_owned();
            config.cluster.initial_cluster.clear();
            config.listen.initial_advertise_peer_urls = vec![url(&format!("http://localhost:{own}"))];
            config.discovery.srv_domain = domain.to_owned();
            config.discovery.srv_name = suffix.to_owned();
            config.discovery.name_servers = Some(vec![address]);
        });
        let error = member.begin().expect_err("no cluster").to_string();
        assert_eq!(error, format!("error setting up initial cluster: {expected}"), "{domain}");
    }
}

#[test]
fn members_find_each_other_through_a_discovery_service() {
    run(async {
        let service = start();
        let client = service.client();
        client.put("/_etcd/registry/blue/_config/size", "3").await;
        // An entry without members is ignored, as is what others have registered.
        client.put("/_etcd/registry/blue/members/0", "nonsense").await;
        client.put("/_etcd/registry/red/members/1", "x=http://x:1").await;
        let endpoint = service.client_url();
        let register = |config: &mut Config| {
            config.discovery.service.token = "blue".to_owned();
            config.discovery.service.endpoints = vec![endpoint.clone()];
            config.discovery.service.dial_timeout = Duration::from_secs(60);
        };
        let mut cluster = strangers(4, register);
        let mut late = cluster.members.pop().expect("four members");
        // Each start waits for the other members.
        std::thread::scope(|scope| {
            for member in &mut cluster.members {
                scope.spawn(|| member.restart());
            }
        });
        cluster.client(0).put("a", "1").await;
        cluster.agree().await;
        let error = late.begin().expect_err("the cluster has its members").to_string();
        assert_eq!(error, "failed to join discovery cluster (discovery: cluster is full)");
        late.config.discovery.service.token = "green".to_owned();
        let error = late.begin().expect_err("the token has no size").to_string();
        assert_eq!(error, "failed to join discovery cluster (discovery: size key not found)");
        late.config.cluster.initial_cluster_state = kvorum_server::config::ClusterState::Existing;
        let error = late.begin().expect_err("nothing to join").to_string();
        assert_eq!(error, "discovery failed: discovery URL should not be set when joining existing initial cluster");
        // A member that has run and lost its data may have confirmed writes that the others lack.
        cluster.members[1].stop();
        std::fs::remove_dir_all(cluster.members[1].data_dir()).expect("removed");
        let error = cluster.members[1].begin().expect_err("it has lost data").to_string();
        assert!(error.contains("has already been bootstrapped"), "{error}");
        // The service is needed only once.
        drop(service);
        cluster.members[0].restart();
        assert_eq!(cluster.client(0).get("a").await.as_deref(), Some("1"));
    });
}
