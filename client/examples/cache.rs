//! Caches the keys below `example/ports/` at `localhost:2379`, or at the given endpoints, reads them as typed values,
//! and follows a change. Run it with `--features serde`.

use kvorum_client::cache::{Cache, JsonExt, Update};
use kvorum_client::{Client, EventExt, KeyValueExt, Result};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let client = Client::connect(std::env::args().nth(1).unwrap_or_else(|| "localhost:2379".to_owned())).await?;
    let cache = Cache::of(&client, "example/ports/").memory_bytes_max(16 * 1024 * 1024).await?;
    client.put("example/ports/web", "[80, 443]").await?;
    client.put("example/ports/mail", "twenty-five").await?;

    // `cache.view()` makes no call, but might not have these writes yet.
    let view = cache.consistent_view().await?;
    for kv in view.iter() {
        match kv.json::<Vec<u16>>() {
            Ok(ports) => println!("{}: {ports:?}", kv.key_text()),
            Err(error) => println!("skipped: {error}"),
        }
    }
    println!("revision {}, at most {:?} old", view.revision(), cache.freshness().age);

    let mut updates = cache.subscribe();
    while let Some(update) = updates.next().await {
        match update? {
            Update::Reset { view, reason } => {
                println!("{reason:?}: {} keys", view.len());
                client.delete("example/ports/").prefix().await?;
            }
            Update::Changed { events, .. } => {
                for event in events.iter().filter(|event| event.is_delete()) {
                    println!("deleted {}", event.key().escape_ascii());
                }
            }
            _ => {}
        }
        if cache.view()?.is_empty() {
            break;
        }
    }
    Ok(())
}
