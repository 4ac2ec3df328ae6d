//! Endpoints of two clusters in one list: the client uses one cluster, or reports that it cannot choose.

use kvorum_client::{Client, Code, Config, Connection, KeyValueExt, WatchError};
use kvorum_embedded::Member;

use crate::world::{Proxy, soon};

/// A cluster with a single member, which stores its name under the key `name`.
struct Single {
    member: Member,
}

impl Single {
    async fn start(name: &str) -> Self {
        let member = Member::start_with(|config| {
            // The cluster id is derived from the peer URLs and the token.
            name.clone_into(&mut config.cluster.initial_cluster_token);
            config.auth.bcrypt_cost = 4;
        });
        let single = Self { member };
        let client = Client::connect([single.member.client_url()]).await.unwrap();
        client.put("name", name).await.unwrap();
        single
    }

    fn address(&self) -> std::net::SocketAddr {
        self.member.client_url().trim_start_matches("http://").parse().unwrap()
    }

    /// The member's endpoint, written in two ways.
    fn both_endpoint_forms(&self) -> [String; 2] {
        [self.member.client_url(), self.address().to_string()]
    }
}

async fn name(client: &Client) -> String {
    let answer = client.get("name").await.unwrap();
    answer.kvs[0].value_text().into_owned()
}

/// Whichever endpoint answers first: each client is a new one.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_endpoint_of_another_cluster_is_not_used() {
    soon(async {
        let ours = Single::start("ours").await;
        let theirs = Single::start("theirs").await;
        let [first, second] = ours.both_endpoint_forms();
        for endpoints in [
            [theirs.member.client_url(), first.clone(), second.clone()],
            [first.clone(), second.clone(), theirs.member.client_url()],
        ] {
            for _ in 0..10 {
                let client = Client::lazy(Config::new(endpoints.clone())).unwrap();
                let put = client.put("a", "1").await.unwrap();
                for _ in 0..6 {
                    assert_eq!(name(&client).await, "ours");
                }
                assert_eq!(client.get("a").await.unwrap().kvs[0].mod_revision, put.header.unwrap().revision);
            }
        }
        let there = Client::connect([theirs.member.client_url()]).await.unwrap();
        assert_eq!(there.get("a").await.unwrap().count, 0);
        // A call can still name that endpoint explicitly.
        let all = Client::connect([first, second, theirs.member.client_url()]).await.unwrap();
        let status = all.maintenance().at(&theirs.member.client_url()).status().await.unwrap();
        assert_eq!(status.header.unwrap().cluster_id, theirs.member.core().config.cluster_id);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn without_a_majority_of_endpoints_calls_are_refused() {
    soon(async {
        let one = Single::start("one").await;
        let other = Single::start("other").await;
        let client = Client::lazy(Config::new([one.member.client_url(), other.member.client_url()])).unwrap();
        let error = client.put("a", "1").await.unwrap_err();
        assert!(error.text().starts_with("the endpoints belong to different clusters: http://"), "{error}");
        assert_eq!(
            (error.code(), error.maybe_applied(), error.is_transient()),
            (Code::FailedPrecondition, false, false)
        );
        // The list is corrected, and calls succeed.
        client.connection().set_endpoints(one.both_endpoint_forms()).unwrap();
        assert_eq!(name(&client).await, "one");
    })
    .await;
}

/// With authentication enabled, listing members requires a login.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_cluster_is_found_despite_authentication() {
    soon(async {
        let ours = Single::start("ours").await;
        let theirs = Single::start("theirs").await;
        for single in [&ours, &theirs] {
            let client = Client::connect([single.member.client_url()]).await.unwrap();
            let auth = client.auth();
            auth.add_user("root", "secret").await.unwrap();
            auth.add_role("root").await.unwrap();
            auth.grant_role("root", "root").await.unwrap();
            auth.enable().await.unwrap();
        }
        let [first, second] = ours.both_endpoint_forms();
        let config = Config::new([theirs.member.client_url(), first, second]).user("root", "secret");
        for _ in 0..5 {
            let client = Client::lazy(config.clone()).unwrap();
            for _ in 0..4 {
                assert_eq!(name(&client).await, "ours");
            }
        }
    })
    .await;
}

/// As after a restore from a snapshot: no endpoint belongs to the old cluster any more.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_client_follows_its_endpoints_to_a_new_cluster() {
    soon(async {
        let before = Single::start("before").await;
        let after = Single::start("after").await;
        let proxies = [Proxy::start(before.address()).await, Proxy::start(before.address()).await];
        let config = Config::new(proxies.iter().map(Proxy::url).collect::<Vec<_>>());
        let client = Client::over(&Connection::open(config).await.unwrap());
        assert_eq!(name(&client).await, "before");
        let mut watch = client.watch("news").await.unwrap();
        proxies[0].set_target(after.address());
        for _ in 0..6 {
            assert_eq!(name(&client).await, "before", "one endpoint alone changes nothing");
        }
        proxies[1].set_target(after.address());
        while name(&client).await != "after" {}
        client.put("news", "1").await.unwrap();
        let ended = watch.next().await;
        assert!(matches!(ended, Some(Err(WatchError::HistoryChanged(_)))), "{ended:?}");
    })
    .await;
}
