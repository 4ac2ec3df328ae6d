//! Runs the examples of the client's documentation, each with its own member. `build.rs` collects them.

// The examples are written for readers, not for lints.
#![allow(clippy::all, clippy::unwrap_used)]

use kvorum_client::Client;

include!(concat!(env!("OUT_DIR"), "/examples.rs"));

fn run<F>(example: impl FnOnce(Client) -> F)
where
    F: Future<Output = Result<(), Box<dyn std::error::Error>>>,
{
    let member = kvorum_embedded::Member::start();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("the runtime starts");
    let outcome = runtime.block_on(async { example(Client::connect([member.client_url()]).await?).await });
    outcome.expect("the example works");
}
