//! `authority change`: asks the members to replace their certificate authority, and waits until they have.

use kvorum_authority::Digest;
use kvorum_authority::records::{Record, Records};
use kvorum_client::Client;

use super::global::Settings;
use super::member::waiting::{Hold, TIMEOUT, Waiting, require_quorum, time_limit};
use super::probe::Roster;
use super::{records, session};
use crate::command::{Action, Command, Failure, Flag, Parsed};
use crate::print::print_bytes;

const LIMIT: Flag = TIMEOUT.or("5m");

pub const COMMAND: Command = Command {
    name: "authority",
    operands: "<subcommand>",
    about: "Replace the certificate authority",
    action: Action::Group(&[Command {
        name: "change",
        about: "Replace the authority without downtime, as after the loss of a member's disk",
        long: "Replace the authority without downtime. Do this when somebody else may get the disk of a member or of a \
            former member.\nAll members must run. Applications keep working, and all join tokens end. After an \
            interruption, the members go on,\nand the same command waits for them.",
        examples: &[("Replace it", "kvorumctl authority change")],
        flags: &[LIMIT],
        action: Action::Perform(change),
        ..Command::EMPTY
    }]),
    ..Command::EMPTY
};

fn change(parsed: &Parsed) -> Result<(), Failure> {
    let limit = time_limit(parsed, &LIMIT);
    let settings = Settings::read(parsed)?;
    session::block_on(async {
        records::read(&client(&settings)?).await?;
        let mut waiting = Waiting::begin(&settings, limit)?;
        loop {
            let (old, members) = waiting.until(async |roster| begin(&settings, roster).await).await?;
            let has_ended = async |roster: &Roster| match read(&settings).await?.settled_authority() {
                Some(new) if Some(new) != old => Ok((new, member_ids(roster))),
                _ => Err(require_all(roster).err().unwrap_or(Hold::Wait("the members adopt the authority".to_owned()))),
            };
            let (new, remaining) = waiting.until(has_ended).await?;
            if members.iter().all(|id| remaining.contains(id)) {
                eprintln!("Give each application new credentials soon: its ca.crt still trusts the old key.");
                return print_bytes(format!("The authority is now {new}\n").as_bytes());
            }
            eprintln!("A member was removed meanwhile, and may have the new key. Changing the authority again.");
        }
    })
}

/// Records the wish, unless a change has begun. Returns the authority that it replaces, and the members.
async fn begin(settings: &Settings, roster: &Roster) -> Result<(Option<Digest>, Vec<u64>), Hold> {
    require_quorum(roster)?;
    let old = read(settings).await?.settled_authority();
    if let Some(old) = old {
        require_all(roster)?;
        records::add(&client(settings)?, &Record::Change(old)).await.map_err(|failure| Hold::Wait(failure.message))?;
    }
    Ok((old, member_ids(roster)))
}

fn require_all(roster: &Roster) -> Result<(), Hold> {
    let troubles: Vec<String> = roster.members.iter().filter_map(|member| roster.trouble(member)).collect();
    if troubles.is_empty() {
        return Ok(());
    }
    let remedy = "Every member must take part: start it, or remove it with `kvorumctl member retire`";
    Err(Hold::Wait(format!("{}. {remedy}", troubles.join("; "))))
}

async fn read(settings: &Settings) -> Result<Records, Hold> {
    records::read(&client(settings)?).await.map_err(|failure| Hold::Wait(failure.message))
}

/// Each call gets a new client, which reads the certificate again: the member replaces it during the change.
fn client(settings: &Settings) -> Result<Client, Failure> {
    Ok(Client::lazy(settings.config()?)?)
}

fn member_ids(roster: &Roster) -> Vec<u64> {
    roster.members.iter().map(|member| member.id).collect()
}
