//! Keeps the member's files in line with the cluster's records and members, in rounds.

use std::sync::Arc;
use std::time::Duration;

use kvorum_authority::keyring::Keyring;
use kvorum_authority::records::Records;
use kvorum_base::repeats::RepeatLimit;
use kvorum_store::Membership;
use tokio::sync::mpsc;

use super::change;
use super::keeper::Keeper;
use super::member::Member;

/// How often the member looks for new records, and asks the others during a change of the authority.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);

/// A member that is about to serve, and the function that opens its client ports.
pub type Handover = (Member, Box<dyn FnOnce() + Send>);

/// What the member's files were last made from. Most rounds find it unchanged, and do nothing.
#[derive(PartialEq)]
struct Sources {
    auth_generation: u64,
    keyring: Keyring,
    membership: Arc<Membership>,
}

/// Waits for the member, opens its client ports after a first round, and makes further rounds for ever.
pub async fn follow_cluster(keeper: &Keeper, mut handover: mpsc::UnboundedReceiver<Handover>) {
    let Some((member, serve)) = handover.recv().await else { return };
    let member = keeper.member.get_or_init(|| member);
    let mut serve = Some(serve);
    let mut last = None;
    let failure_lines = RepeatLimit::per_minute(1);
    loop {
        if let Err(error) = round(keeper, member, &mut last).await {
            failure_lines.report(|repeated| {
                tracing::warn!(%error, repeated, "cannot bring this member's certificates up to date; trying again");
            });
        }
        serve.take().into_iter().for_each(|serve| serve());
        tokio::time::sleep(ROUND_INTERVAL).await;
    }
}

/// Brings the files up to date, proposes what `kvorum init` or `kvorum join` has left, and takes part in a change of
/// the authority. `last` says what the last round that left nothing to do has seen.
async fn round(keeper: &Keeper, member: &Member, last: &mut Option<Sources>) -> anyhow::Result<()> {
    let reader = &member.core.reader;
    let sources =
        Sources { auth_generation: reader.auth_generation(), keyring: keeper.keyring(), membership: reader.members() };
    if last.as_ref() == Some(&sources) {
        return Ok(());
    }

    let folder = &keeper.files.folder;
    let pending = folder.pending_records()?.0;
    folder.write_trust(&sources.keyring, &Records([member.records().0, pending.clone()].concat()))?;
    keeper.write_members(member.core.config.member_id, &sources.membership)?;
    folder.end_join()?;

    let recorded = member.records();
    for record in pending.iter().filter(|record| !recorded.has(record)) {
        member.add(record).await?;
    }
    folder.write_pending_records(&[])?;

    let is_settled = change::take_part(keeper, member).await?;
    *last = is_settled.then_some(sources);
    Ok(())
}
