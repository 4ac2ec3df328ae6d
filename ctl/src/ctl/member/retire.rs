//! `member retire`: removes members for a script, which may be repeated and must not cost the quorum.

use kvorum_base::flags::list_items;
use kvorum_base::golang::{parse_uint, printable};
use kvorum_base::urls::Url;
use kvorum_client::MemberId;
use kvorum_client::response::Member;

use super::changes::{normal_urls, remove};
use super::names;
use super::waiting::{TIMEOUT, Waiting, require_quorum, time_limit};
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
        Unlike for\n`member remove`, one that is no member any more is no error, unless the operand resembles a \
        member, as its host\ndoes. A member that has not started has no name: give its id or its peer URL.",
    examples: &[("Shrink from five members to three", "kvorumctl member retire m5 m4")],
    flags: &[LIMIT],
    action: Action::Perform(run),
};

/// An id has 16 hexadecimal digits, less its leading zeros. A much shorter number is taken for a name, such as `db1`.
const WHOLE_ID_DIGITS_MIN: usize = 12;

fn run(parsed: &Parsed) -> Result<(), Failure> {
    if parsed.operands.is_empty() {
        return Err(Failure::usage("member retire needs the members to remove"));
    }
    let operands: Vec<&str> = parsed.operands.iter().flat_map(|operand| list_items(operand)).collect();
    if operands.is_empty() {
        eprintln!("Warning: the arguments are empty, so no member is removed");
    }
    let limit = time_limit(parsed, &LIMIT);
    let settings = Settings::read(parsed)?;

    session::block_on(async {
        let mut waiting = Waiting::begin(&settings, limit)?;
        // Nobody is removed unless all operands are understood.
        let find_all = async |roster: &Roster| {
            require_quorum(roster)?;
            let found = operands.iter().map(|&operand| find(&roster.members, operand).map(|id| (operand, id)));
            let mut found = found.collect::<Result<Vec<_>, _>>()?;
            found.sort_by_key(|(_, id)| id.is_some_and(|id| roster.is_only_contact(id)));
            Ok(found)
        };

        for (operand, id) in waiting.until(find_all).await? {
            if let Some(id) = id {
                waiting.until(async |roster| remove(&settings, roster, id).await).await?;
            }
            print_bytes(format!("{} is not a member\n", printable(operand)).as_bytes())?;
        }
        Ok(())
    })
}

/// `None` if the operand neither names nor resembles a member, as after an earlier run.
fn find(members: &[Member], operand: &str) -> Result<Option<MemberId>, Failure> {
    let url = normal_urls(&[operand.to_owned()]).remove(0);
    let is_at_url = |member: &&Member| normal_urls(&member.peer_urls).contains(&url);
    if let Some(member) = names::find(members, operand)?.or(members.iter().find(is_at_url)) {
        return Ok(Some(MemberId(member.id)));
    }

    let has_several = operand.split_whitespace().nth(1).is_some();
    let is_punctuation = |letter: char| letter.is_ascii_punctuation() && !"-_.:/".contains(letter);
    let mut words = operand.split(is_punctuation).chain([operand]);
    let is_at_address =
        |member: &Member| names::leads_to(operand, &member.peer_urls) || names::leads_to(operand, &member.client_urls);
    if has_several
        || words.any(|word| !names::resembling(members, word).is_empty())
        || members.iter().any(is_at_address)
    {
        return Err(names::unknown(members, operand));
    }

    eprintln!("Nothing to remove for {}; {}", printable(operand), names::listing(members));
    // A member has no name until it has started, so any name may be its name.
    let is_id = operand.len() >= WHOLE_ID_DIGITS_MIN && parse_uint(operand, 16).is_ok();
    if !is_id && Url::parse(operand).is_err() && members.iter().any(|member| member.name.is_empty()) {
        eprintln!("Warning: if {} is a member that has not started, it stays: give its id", printable(operand));
    }
    Ok(None)
}
