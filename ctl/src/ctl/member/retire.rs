//! `member retire`: removes members for a script, which may be repeated and must not cost the quorum.

use kvorum_base::golang::printable;
use kvorum_client::MemberId;

use super::changes::{at_urls, remove};
use super::names;
use super::waiting::{Hold, TIMEOUT, Waiting, require_quorum};
use crate::command::{Action, Command, Failure, Flag, Parsed};
use crate::ctl::global::Settings;
use crate::ctl::output::print_bytes;
use crate::ctl::probe::Roster;
use crate::ctl::session;

const LIMIT: Flag = TIMEOUT.or("5m");

pub const COMMAND: Command = Command {
    name: "retire",
    operands: "<name, ID or peer URL>...",
    about: "Remove members, each as soon as the others keep a quorum",
    long: "Remove members one after another, each as soon as the others keep a quorum. A leader first hands over. \
        Unlike for\n`member remove`, one that is no member any more is no error.",
    examples: &[("Shrink from five members to three", "kvorumctl member retire m5 m4")],
    flags: &[LIMIT],
    action: Action::Perform(run),
};

fn run(parsed: &Parsed) -> Result<(), Failure> {
    if parsed.operands.is_empty() {
        return Err(Failure::usage("member retire needs the members to remove"));
    }
    let settings = Settings::read(parsed)?;
    session::block_on(async {
        let mut waiting = Waiting::begin(&settings, parsed.duration(&LIMIT))?;
        for operand in &parsed.operands {
            waiting.until(async |roster| retire(&settings, roster, operand).await).await?;
            print_bytes(format!("{} is not a member\n", printable(operand)).as_bytes())?;
        }
        Ok(())
    })
}

async fn retire(settings: &Settings, roster: &Roster, operand: &str) -> Result<(), Hold> {
    require_quorum(roster)?;
    match names::find(&roster.members, operand)?.or(at_urls(roster, &[operand.to_owned()])) {
        Some(member) => remove(settings, roster, MemberId(member.id)).await,
        None => Ok(()),
    }
}
