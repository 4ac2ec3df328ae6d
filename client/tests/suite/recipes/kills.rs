//! All recipes at once, with dropped futures, while the server is killed, connections stall and history is compacted.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use kvorum_client::recipes::queue::Queue;
use kvorum_client::recipes::rwlock::RwLock;
use kvorum_client::{Client, Config};
use kvorum_testkit::{process, tools, wait};

use super::locks::{RECIPES, until_no_keys};
use super::tampering::{compact, drop_after, lasting};
use crate::world::{LONG, Mode, Proxy, address, retry_transient};

#[test]
fn on_kvorum() {
    let server = tools::server_under_test();
    wait::run(nothing_stays_and_nothing_is_doubled(&server));
}

#[test]
#[ignore = "needs etcd"]
fn on_etcd() {
    let Some(server) = tools::or_skip(tools::etcd()) else { return };
    wait::run(nothing_stays_and_nothing_is_doubled(&server));
}

/// Unlike `join_all`, polls only those that were woken, so that the steps of each future are its own.
async fn all(futures: impl IntoIterator<Item: Future<Output = ()>>) {
    futures.into_iter().collect::<FuturesUnordered<_>>().collect().await
}

async fn nothing_stays_and_nothing_is_doubled(server: &Path) {
    let mut member = process::Member::start(server, &["--heartbeat-interval=20", "--election-timeout=200"]).unwrap();
    let proxy = Proxy::start(address(member.url())).await;
    let backoff = Duration::from_millis(10);
    let config = Config::new(proxy.url()).backoff(backoff, backoff * 10).request_timeout(LONG);
    let client = &Client::connect_with(config).await.unwrap();
    let session = &lasting(client).await;
    let queue = Queue::new(client, "queue");
    let is_over = Cell::new(false);
    let writes = Cell::new(0);
    let token = Cell::new(0);
    let popped = RefCell::new(BTreeSet::new());

    let droppers = RECIPES.map(async |recipe| {
        let name = format!("{recipe:?}");
        for steps in (1..12).cycle().take_while(|_| !is_over.get()) {
            drop(drop_after(steps, recipe.pass(session, &name)).await);
            tokio::task::yield_now().await;
        }
    });
    let writers = [(); 2].map(async |()| {
        while !is_over.get() {
            let lock = retry_transient(async || RwLock::new(session, "Write").write().await).await;
            assert!(token.replace(lock.revision()) < lock.revision());
            assert!(client.txn().when(lock.is_owner()).await.unwrap().succeeded);
            assert_eq!(token.get(), lock.revision(), "two writers hold the lock");
            writes.set(writes.get() + 1);
        }
    });
    let consumer = async {
        for number in (0..).take_while(|_| !is_over.get()) {
            if queue.push(number.to_string()).await.is_ok()
                && let Some(Ok(value)) = drop_after(number % 8, queue.pop()).await
            {
                assert!(popped.borrow_mut().insert(value), "a value was delivered twice");
            }
        }
    };
    let faults = async {
        let progress = async || {
            let goal = (writes.get() + 2, popped.borrow().len() + 1);
            wait::until_value(
                "writes and pops continue",
                || (writes.get(), popped.borrow().len()),
                |done| done.0 >= goal.0 && done.1 >= goal.1,
            )
            .await;
        };
        for mode in [Mode::SwallowAnswers, Mode::Swallow, Mode::Pass] {
            progress().await;
            proxy.set(mode);
            let direct = Config::new(member.url()).dial_timeout(LONG).request_timeout(LONG);
            compact(&Client::connect_with(direct).await.unwrap()).await;
            member.kill();
            proxy.set(Mode::Cut);
            member.restart().unwrap();
            proxy.set_target(address(member.url()));
            proxy.set(Mode::Pass);
        }
        progress().await;
        is_over.set(true);
    };
    all([all(droppers).boxed_local(), all(writers).boxed_local(), consumer.boxed_local(), faults.boxed_local()]).await;
    until_no_keys(client, session).await;
}
