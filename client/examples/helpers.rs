//! The everyday helpers. It connects as etcdctl would, saves a snapshot if it is given a path, and deletes its keys.

use kvorum_client::{Client, Config, KeyValue, KeyValueExt, Put};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = Client::connect_with(Config::from_env()?).await?; // ETCDCTL_ENDPOINTS, ETCDCTL_USER, …
    let kv = client.kv().in_namespace("kvorum-helpers/").ordered();

    println!("created: {}", kv.create("state", "starting").await?.succeeded);
    let swap = kv.compare_and_swap("state", "stopped", "running").await?;
    println!("swapped: {}; the state is {:?}", swap.succeeded, swap.current.map(|state| state.value));

    let increment = |old: Option<&KeyValue>| {
        let count: u64 = old.map_or(Some(0), |old| old.value_text().parse().ok())?;
        Some((count + 1).to_string())
    };
    match kv.update("starts", increment).await {
        Ok(update) => println!("counted: {}", update.succeeded),
        Err(error) if error.maybe_applied() => println!("counted once or not at all: {error}"),
        Err(error) => return Err(error.into()),
    }

    kv.batch((0..1000).map(|number| Put::new(format!("jobs/{number}"), "new"))).await?; // not atomic
    // Any member may answer, but because of `ordered`, none that lacks the batch.
    println!("jobs: {}", kv.get("jobs/").prefix().count_only().serializable().await?.count);

    if let Some(path) = std::env::args_os().nth(1) {
        println!("saved: {} bytes", client.maintenance().save_snapshot(path).await?);
    }
    kv.delete("").prefix().await?;
    Ok(())
}
