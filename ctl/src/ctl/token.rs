//! `token`: makes, lists and revokes the tokens of `kvorum join`.

use kvorum_authority::Digest;
use kvorum_authority::records::Record;
use kvorum_authority::token::{DEFAULT_LIFETIME, Token};
use kvorum_base::urls::Url;

use super::{records, session};
use crate::command::{Action, Command, EXIT_ERROR, Failure, Flag, Parsed};
use crate::print::print_bytes;

const TTL: Flag = Flag::duration("ttl", "how long the token can be used; without it, two hours");
const ALL: Flag = Flag::switch("all", "revoke all tokens");

pub const COMMAND: Command = Command {
    name: "token",
    operands: "<subcommand>",
    about: "Make, list and revoke the tokens with which machines join",
    action: Action::Group(&[
        Command {
            name: "create",
            about: "Print a new token for `kvorum join`",
            long: "Print a new token for `kvorum join`. Any number of machines can use it until it expires. Keep it \
                secret: whoever\njoins gets all data and all rights.",
            examples: &[("Make a token for ten minutes", "kvorumctl token create --ttl 10m")],
            flags: &[TTL],
            action: Action::Perform(create),
            ..Command::EMPTY
        },
        Command {
            name: "list",
            about: "Show the id and the expiry of each valid token",
            examples: &[("Show them", "kvorumctl token list")],
            action: Action::Perform(list),
            ..Command::EMPTY
        },
        Command {
            name: "revoke",
            operands: "<id or token>",
            about: "Revoke a token; machines that have joined with it stay members",
            examples: &[("Revoke all tokens", "kvorumctl token revoke --all")],
            flags: &[ALL],
            action: Action::Perform(revoke),
            ..Command::EMPTY
        },
    ]),
    ..Command::EMPTY
};

fn create(parsed: &Parsed) -> Result<(), Failure> {
    let lifetime = if parsed.is_given(&TTL) { parsed.duration(&TTL) } else { DEFAULT_LIFETIME };
    if lifetime.as_secs() == 0 || !parsed.operands.is_empty() {
        return Err(Failure::usage("token create takes no arguments, and a --ttl of at least 1s"));
    }
    session::run(parsed, async |session| {
        let authority = records::authority(&records::read(&session.client).await?)?;
        let members = session.client.cluster().members().await?.members;
        let urls = members.iter().filter(|member| !member.is_learner).flat_map(|member| &member.peer_urls);
        let token = Token::new(authority, urls.flat_map(|url| Url::parse(url)).map(|url| url.host_port()).collect())?;
        records::add(&session.client, &Record::of_token(&token, lifetime, records::now())).await?;
        print_bytes(format!("{token}\n").as_bytes())
    })
}

fn list(parsed: &Parsed) -> Result<(), Failure> {
    session::run(parsed, async |session| {
        let line = |record: &Record| match record {
            Record::Token { hash, expires_unix_seconds: expiry, .. } if *expiry > records::now() => {
                Some(format!("{hash}, expires {}\n", records::time_text(*expiry)))
            }
            _ => None,
        };
        print_bytes(records::read(&session.client).await?.0.iter().filter_map(line).collect::<String>().as_bytes())
    })
}

fn revoke(parsed: &Parsed) -> Result<(), Failure> {
    let id = match (&parsed.operands[..], parsed.is_set(&ALL)) {
        ([], true) => None,
        ([text], false) => {
            Some(Token::find_in(text).map_or_else(|_| text.to_string(), |token| Digest::of(&token.secret).to_string()))
        }
        _ => return Err(Failure::usage("token revoke needs one id from `token list`, one token, or --all")),
    };
    session::run(parsed, async |session| {
        let mut has_revoked = false;
        for record in records::read(&session.client).await?.0 {
            if let Record::Token { hash, .. } = &record
                && id.as_ref().is_none_or(|id| *id == hash.to_string())
            {
                records::remove(&session.client, &record).await?;
                print_bytes(format!("Token {hash} revoked\n").as_bytes())?;
                has_revoked = true;
            }
        }
        let unknown = || Failure::new(EXIT_ERROR, "the cluster has no such token; `token list` shows the valid ones");
        if has_revoked || id.is_none() { Ok(()) } else { Err(unknown()) }
    })
}
