//! `defrag`: shrinks the database files of members, one member after the other.

use std::time::Instant;

use super::endpoint::{ALL_OF_CLUSTER, client_at, endpoints};
use super::global::Settings;
use super::long_call::{Work, long_call};
use super::output::print_bytes;
use super::session;
use super::session::{error_text, explanation, explanations};
use crate::command::{Action, Command, EXIT_ERROR, Failure, Parsed};
use kvorum_base::golang::duration_text;

pub const COMMAND: Command = Command {
    name: "defrag",
    about: "Shrink the database files of members",
    long: "Return free space in the database files of the members of --endpoints to the file system, one member after \
        the\nother. Compaction and deletion free space within the file only.",
    examples: &[("Defragment every member", "kvorumctl defrag --cluster")],
    flags: &[ALL_OF_CLUSTER],
    action: Action::Perform(run),
    ..Command::EMPTY
};

fn run(parsed: &Parsed) -> Result<(), Failure> {
    let settings = Settings::read(parsed)?;
    session::block_on(async {
        let mut errors = Vec::new();
        for endpoint in endpoints(&settings, parsed).await? {
            let client = client_at(&settings, &endpoint).await?;
            let began = Instant::now();
            let outcome = long_call(&settings, &client, Work::Defragmentation, async |client| {
                client.maintenance().defragment().await
            })
            .await;
            let took = duration_text(began.elapsed());
            match outcome {
                Ok(_) => {
                    let text = format!("Finished defragmenting etcd member[{endpoint}]. took {took}\n");
                    print_bytes(text.as_bytes())?;
                }
                Err(error) => {
                    let text = error_text(&error);
                    let endpoint = kvorum_client::without_password(&endpoint);
                    eprintln!("Failed to defragment etcd member[{endpoint}]. took {took}. ({text})");
                    errors.push(error);
                }
            }
        }
        if errors.is_empty() {
            return Ok(());
        }
        Err(Failure::silent(EXIT_ERROR).with_detail(explanations(errors.iter().map(explanation))))
    })
}
