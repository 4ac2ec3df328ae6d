//! Sends the same random requests, from a seed, to etcd and to the server under test; every response must be equal.
//!
//! `KVORUM_DIFF_SEED` (a number) and `KVORUM_DIFF_REQUESTS` select the requests. By default the left side is etcd and
//! the right side is the server under test. `KVORUM_DIFF_LEFT` and `KVORUM_DIFF_RIGHT` replace a side by the path of an
//! etcd-compatible program or by the URL of a member with an empty store.

mod large;

use std::path::PathBuf;

use kvorum_interop::differ::{Differ, Side};
use kvorum_testkit::process::Member;
use kvorum_testkit::tools;

const REQUESTS: usize = 10_000;
const SEED: u64 = 20_260_723;

/// With a long election timeout, even the shortest lease outlives the request that revokes it. Nothing here needs
/// durable data.
const FLAGS: &[&str] = &["--heartbeat-interval=300", "--election-timeout=3000", "--unsafe-no-fsync"];

fn number<T: std::str::FromStr>(variable: &str, default: T) -> T {
    match std::env::var(variable) {
        Ok(text) => text.parse().ok().unwrap_or_else(|| panic!("{variable} must be a number, not {text:?}")),
        Err(_) => default,
    }
}

/// The member, if this test starts it, and its URL.
fn start(variable: &str, default: impl FnOnce() -> Result<PathBuf, String>) -> Option<(Option<Member>, String)> {
    let program = match std::env::var(variable) {
        Ok(url) if url.starts_with("http://") => return Some((None, url)),
        Ok(path) if !path.is_empty() => PathBuf::from(path),
        _ => tools::or_skip(default())?,
    };
    let member = Member::start(&program, FLAGS).expect("the member must start");
    let url = member.url().to_owned();
    Some((Some(member), url))
}

#[tokio::test]
async fn every_response_matches_etcd() {
    let right = start("KVORUM_DIFF_RIGHT", || Ok(tools::server_under_test()));
    let Some((_right, right_url)) = right else { return };
    let left = start("KVORUM_DIFF_LEFT", tools::etcd);
    let Some((_left, left_url)) = left else { return };
    let seed = number("KVORUM_DIFF_SEED", SEED);
    let requests = number("KVORUM_DIFF_REQUESTS", REQUESTS);

    let left = Side::connect("etcd", &left_url).await.expect("the left side must have an empty store");
    let right = Side::connect("under test", &right_url).await.expect("the right side must have an empty store");
    let begun = std::time::Instant::now();
    match Differ::new(left, right, seed).run(requests).await {
        Ok(summary) => println!("seed {seed}: {summary:?} in {:?}", begun.elapsed()),
        Err(difference) => panic!(
            "seed {seed}, {difference}\n\nrepeat with: KVORUM_DIFF_SEED={seed} KVORUM_DIFF_REQUESTS={requests} \
             cargo test -p kvorum-interop differential::"
        ),
    }
}

/// The harness must detect a difference: an etcd that allows 2 operations per transaction differs from one that allows
/// 128.
#[tokio::test]
async fn a_difference_between_servers_is_detected() {
    let Some(etcd) = tools::or_skip(tools::etcd()) else { return };
    let one = Member::start(&etcd, FLAGS).expect("etcd must start");
    let flags = [FLAGS, &["--max-txn-ops=2"]].concat();
    let other = Member::start(&etcd, &flags).expect("etcd must start");
    let left = Side::connect("etcd", one.url()).await.expect("the left side must have an empty store");
    let right = Side::connect("two operations", other.url()).await.expect("the right side must have an empty store");
    let difference = Differ::new(left, right, SEED).run(REQUESTS).await.expect_err("the difference must be found");
    assert!(difference.contains("too many operations in txn request"), "{difference}");
    assert!(difference.contains("one side succeeds, the other fails"), "{difference}");
}
