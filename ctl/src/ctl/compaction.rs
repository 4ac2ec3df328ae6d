//! `compaction`: removes the history before a revision.

use std::time::Duration;

use super::global::Settings;
use super::long_call::{Work, long_call_until};
use super::output::print_bytes;
use super::session;
use crate::command::{Action, Command, EXIT_ERROR, Failure, Flag, Parsed};
use kvorum_base::golang;
use kvorum_client::{Client, Error};

const PHYSICAL: Flag = Flag::switch("physical", "wait until the old revisions are removed from the database");

pub const COMMAND: Command = Command {
    name: "compaction",
    operands: "[options] <revision>",
    about: "Remove the history before a revision",
    long: "Remove overwritten values and deleted keys from the history before a revision. The latest values stay, but\n\
        `get --rev` and `watch --rev` fail for older revisions afterwards. The current revision is the \"revision\" \
        that\n`get x -w json` prints.",
    examples: &[("Keep the history from revision 1000 on", "kvorumctl compaction 1000")],
    flags: &[PHYSICAL],
    action: Action::Perform(run),
};

fn run(parsed: &Parsed) -> Result<(), Failure> {
    let [revision] = &parsed.operands[..] else { return Err(Failure::usage("compaction command needs 1 argument")) };
    let revision = golang::parse_int(revision, 10).map_err(|error| Failure::new(EXIT_ERROR, error))?;
    session::run(parsed, async |session| {
        match parsed.is_set(&PHYSICAL) {
            true => compact_physically(&session.settings, &session.client, revision).await?,
            false => _ = session.client.compact(revision).await?,
        }
        // The same text in every output format.
        print_bytes(format!("compacted revision {revision}\n").as_bytes())
    })
}

/// Its time grows with the store. Without `--command-timeout` it fails only when the cluster has had no quorum for the
/// time of a short command.
pub async fn compact_physically(settings: &Settings, client: &Client, revision: i64) -> Result<(), Error> {
    let failure = loss_of_quorum(client.with_timeout(settings.command_timeout));
    let compact = async |client: Client| client.compact(revision).physical().await;
    long_call_until(settings, client, Work::Compaction, failure, compact).await.map(drop)
}

async fn loss_of_quorum(client: Client) -> Error {
    const CHECK_INTERVAL: Duration = Duration::from_secs(1);
    loop {
        match client.cluster().members().await {
            Err(error) if error.is_transient() => return error,
            _ => tokio::time::sleep(CHECK_INTERVAL).await,
        }
    }
}
