//! `member`: lists and changes the members of the cluster.

mod changes;
pub mod names;
mod replace;
mod restart;
mod retire;
mod server_flags;
mod start;
pub(super) mod waiting;

use kvorum_client::response::{
    Member, MemberAddResponse, MemberListResponse, MemberPromoteResponse, MemberRemoveResponse, MemberUpdateResponse,
    ResponseHeader,
};
use kvorum_client::{Client, MemberId};
use prost::Message as _;

use super::get::is_serializable;
use super::messages::header_json;
use super::output::{Answer, Format, Style, Text, print_bytes};
use super::session;
use crate::command::{Action, Command, EXIT_ERROR, Failure, Flag, Parsed};
use crate::print;
use kvorum_base::golang::{self, json};
use kvorum_base::shell;

const PEER_URLS: Flag = Flag::text("peer-urls", "URLs at which other members reach this one, separated by commas");
const LEARNER: Flag = Flag::switch("learner", "add it without a vote, until `member promote`");
const CONSISTENCY: Flag =
    Flag::text("consistency", "l: latest list, confirmed by a majority; s: what the member has, maybe older").or("l");

pub const COMMAND: Command = Command {
    name: "member",
    operands: "<subcommand>",
    about: "List, add, change and remove members of the cluster",
    examples: &[
        ("Show the members with their ids", "kvorumctl member list -w table"),
        ("Add one; prints the settings to start it with", "kvorumctl member add d --peer-urls=http://10.0.0.4:2380"),
        ("Remove one, by its name or id", "kvorumctl member remove d"),
        ("Replace one that has lost its data", "kvorumctl member replace c"),
    ],
    action: Action::Group(&[
        Command {
            name: "list",
            about: "List the members of the cluster",
            long: "List the members of the cluster. The simple format has these columns: ID, Status, Name, Peer Addrs, \
                Client\nAddrs, Is Learner.",
            flags: &[CONSISTENCY],
            action: Action::Perform(list),
            ..Command::EMPTY
        },
        Command {
            name: "add",
            operands: "<memberName> [options]",
            about: "Add a member, before it is started",
            long: "Add a member, before it is started. Start it on an empty data directory with the settings that this \
                prints.",
            examples: &[
                ("Add a member", "kvorumctl member add d --peer-urls=http://10.0.0.4:2380"),
                (
                    "Let it copy the data before it votes",
                    "kvorumctl member add d --peer-urls=http://10.0.0.4:2380 --learner",
                ),
            ],
            flags: &[PEER_URLS, LEARNER],
            action: Action::Perform(add),
        },
        Command {
            name: "promote",
            operands: "<name or ID>",
            about: "Give a learner a vote",
            action: Action::Perform(promote),
            ..Command::EMPTY
        },
        Command {
            name: "update",
            operands: "<name or ID> [options]",
            about: "Change the peer URLs of a member",
            flags: &[PEER_URLS],
            action: Action::Perform(update),
            ..Command::EMPTY
        },
        Command {
            name: "remove",
            operands: "<name or ID>",
            about: "Remove a member from the cluster for good",
            action: Action::Perform(remove),
            ..Command::EMPTY
        },
        replace::COMMAND,
        retire::COMMAND,
        start::COMMAND,
        restart::WAIT_SAFE_TO_STOP,
        restart::WAIT_READY,
    ]),
    ..Command::EMPTY
};

fn add(parsed: &Parsed) -> Result<(), Failure> {
    let name = match &parsed.operands[..] {
        [] => return Err(Failure::usage("member name not provided")),
        [name] => name.to_string(),
        names => {
            let mut text = "too many arguments".to_owned();
            for url in names.iter().filter(|name| name.to_lowercase().starts_with("http")) {
                text += &format!(", did you mean --peer-urls={url}");
            }
            return Err(Failure::usage(text));
        }
    };
    let urls = peer_urls(parsed)?;
    session::run(parsed, async |session| {
        let cluster = session.client.cluster();
        let answer = match parsed.is_set(&LEARNER) {
            true => cluster.add_learner(&urls).await?,
            false => cluster.add(&urls).await?,
        };
        session.printer.print(&answer)?;
        if session.printer.format != Format::Simple {
            return Ok(());
        }
        let new_id = MemberId(answer.member.map_or(0, |member| member.id));
        let settings = start_settings(&name, parsed.value(&PEER_URLS), new_id, &answer.members);
        let as_etcdctl = assignments(&settings, |value| golang::quote(value));
        print_bytes(format!("\n{as_etcdctl}").as_bytes())?;

        // Standard output must be etcdctl's, whose quotes are those of Go.
        if !settings.iter().all(|(_, value)| survives_go_quotes(value)) {
            let for_shell = assignments(&settings, shell::variable_value);
            eprint!("Warning: a shell would misread these settings. In a shell, use:\n{for_shell}");
        }
        Ok(())
    })
}

/// The `--initial-cluster` of a new member.
fn initial_cluster(name: &str, new_id: MemberId, members: &[Member]) -> String {
    let named_urls = members.iter().flat_map(|member| {
        let name = if member.id == new_id.0 { name } else { &member.name };
        member.peer_urls.iter().map(move |url| format!("{name}={url}"))
    });
    named_urls.collect::<Vec<_>>().join(",")
}

/// The environment variables with which to start the new member.
fn start_settings(name: &str, urls: &str, new_id: MemberId, members: &[Member]) -> [(&'static str, String); 4] {
    [
        ("ETCD_NAME", name.to_owned()),
        ("ETCD_INITIAL_CLUSTER", initial_cluster(name, new_id, members)),
        ("ETCD_INITIAL_ADVERTISE_PEER_URLS", urls.to_owned()),
        ("ETCD_INITIAL_CLUSTER_STATE", "existing".to_owned()),
    ]
}

/// Whether a shell reads the value from Go's quoted form. Of Go's escapes, it knows only those of `"` and `\`.
fn survives_go_quotes(value: &str) -> bool {
    let escaped = value.replace('\\', r"\\").replace('"', r#"\""#);
    !value.contains(['$', '`', '!']) && golang::quote(value) == format!("\"{escaped}\"")
}

/// One line `NAME=value` for each variable.
fn assignments(variables: &[(&str, String)], quote: fn(&str) -> String) -> String {
    variables.iter().map(|(name, value)| format!("{name}={}\n", quote(value))).collect()
}

fn peer_urls(parsed: &Parsed) -> Result<Vec<String>, Failure> {
    split_peer_urls(parsed.value(&PEER_URLS))
}

fn split_peer_urls(list: &str) -> Result<Vec<String>, Failure> {
    match list {
        "" => Err(Failure::usage("member peer urls not provided")),
        urls => {
            urls.split(',').try_for_each(check_url).map_err(|text| Failure::new(EXIT_ERROR, text))?;
            Ok(urls.split(',').map(str::to_owned).collect())
        }
    }
}

/// Checks a URL by clientv3's rules, with Go's error texts for common mistakes.
fn check_url(url: &str) -> Result<(), String> {
    let url = url.trim();
    let quoted = golang::quote(url.as_bytes());
    let is_scheme_character = |character: char| character.is_ascii_alphanumeric() || "+-.".contains(character);
    let colon = url.find(|character| !is_scheme_character(character)).filter(|at| url[*at..].starts_with(':'));
    let (scheme, rest) = match colon {
        Some(0) => return Err(format!("parse {quoted}: missing protocol scheme")),
        Some(colon) if url.starts_with(|first: char| first.is_ascii_alphabetic()) => {
            (url[..colon].to_ascii_lowercase(), &url[colon + 1..])
        }
        _ => (String::new(), url),
    };
    let is_colon_in_path = rest.split('/').next().is_some_and(|segment| segment.contains(':'));
    if scheme.is_empty() && is_colon_in_path {
        return Err(format!("parse {quoted}: first path segment in URL cannot contain colon"));
    }
    match scheme.as_str() {
        "unix" | "unixs" => return Ok(()),
        "http" | "https" => {}
        _ => return Err(format!("URL scheme must be http, https, unix, or unixs: {url}")),
    }
    let rest = rest.strip_prefix("//").unwrap_or_default();
    let end = rest.find(['/', '?', '#']).unwrap_or(rest.len());
    let (host, path) = rest.split_at(end);
    // Colons in brackets belong to an IPv6 address.
    let is_bracketed = host.starts_with('[');
    let (name, port) = if is_bracketed { host.rsplit_once(':') } else { host.split_once(':') }.unwrap_or((host, ""));
    if !port.chars().all(|character| character.is_ascii_digit()) {
        return Err(format!(
            "parse {quoted}: invalid port {} after host",
            golang::quote(format!(":{port}").as_bytes())
        ));
    }
    if !host.contains(':') || (is_bracketed && !name.ends_with(']')) {
        return Err(format!("URL address does not have the form \"host:port\": {url}"));
    }
    if path.starts_with('/') { Err(format!("URL must not contain a path: {url}")) } else { Ok(()) }
}

/// The only operand: the name or id of a member.
fn operand(parsed: &Parsed) -> Result<&str, Failure> {
    match &parsed.operands[..] {
        [operand] => Ok(operand),
        _ => {
            Err(Failure::usage("member ID is not provided").with_detail("the command takes one member, by name or id"))
        }
    }
}

async fn id(client: &Client, operand: &str) -> Result<MemberId, Failure> {
    names::resolve(client, operand, |error| format!("bad member ID arg ({error}), expecting ID in Hex")).await
}

fn remove(parsed: &Parsed) -> Result<(), Failure> {
    let operand = operand(parsed)?;
    session::run(parsed, async |session| {
        let id = id(&session.client, operand).await?;
        let MemberRemoveResponse { header, members } = session.client.cluster().remove(id).await?;
        session.printer.print(&ChangeAnswer { id, change: "removed from", header, members })
    })
}

fn update(parsed: &Parsed) -> Result<(), Failure> {
    let operand = operand(parsed)?;
    let urls = peer_urls(parsed)?;
    session::run(parsed, async |session| {
        let id = id(&session.client, operand).await?;
        let MemberUpdateResponse { header, members } = session.client.cluster().update(id, &urls).await?;
        session.printer.print(&ChangeAnswer { id, change: "updated in", header, members })
    })
}

fn promote(parsed: &Parsed) -> Result<(), Failure> {
    let operand = operand(parsed)?;
    session::run(parsed, async |session| {
        let id = id(&session.client, operand).await?;
        let MemberPromoteResponse { header, members } = session.client.cluster().promote(id).await?;
        session.printer.print(&ChangeAnswer { id, change: "promoted in", header, members })
    })
}

fn list(parsed: &Parsed) -> Result<(), Failure> {
    let is_serializable = is_serializable(parsed.value(&CONSISTENCY))?;
    session::inspect(parsed, async |session| {
        let list = session.client.cluster().members();
        let answer = if is_serializable { list.serializable().await } else { list.await };
        session.printer.print(&answer?)
    })
}

fn cluster_of(header: Option<&ResponseHeader>) -> u64 {
    header.copied().unwrap_or_default().cluster_id
}

fn members_json(header: Option<&ResponseHeader>, members: &[Member], style: Style) -> json::Object {
    with_header(header, style).embed(Some(only_members_json(members, style)))
}

/// With `--hex`, ids are hexadecimal text, and are printed even if they are 0.
fn with_header(header: Option<&ResponseHeader>, style: Style) -> json::Object {
    let header = header.map(|header| match style.is_hex {
        false => header_json(header),
        true => json::Object::new()
            .always_text("cluster_id", &format!("{:x}", header.cluster_id))
            .always_text("member_id", &format!("{:x}", header.member_id))
            .number("revision", header.revision)
            .number("raft_term", header.raft_term),
    });
    json::Object::new().object("header", header)
}

fn only_members_json(members: &[Member], style: Style) -> json::Object {
    let list = members.iter().map(|member| member_json(member, style).finish());
    match style.is_hex {
        true => json::Object::new().raw("members", &json::list(list)),
        false => json::Object::new().list("members", list),
    }
}

fn member_json(member: &Member, style: Style) -> json::Object {
    let object = match style.is_hex {
        true => json::Object::new().always_text("ID", &format!("{:x}", member.id)),
        false => json::Object::new().number("ID", member.id),
    };
    object
        .text("name", &member.name)
        .list("peerURLs", member.peer_urls.iter().map(|url| json::text(url)))
        .list("clientURLs", member.client_urls.iter().map(|url| json::text(url)))
        .truth("isLearner", member.is_learner)
}

impl Answer for MemberAddResponse {
    fn simple(&self, _: Style, text: &mut Text) {
        let member = self.member.clone().unwrap_or_default();
        let role = if member.is_learner { " as learner " } else { " " };
        let cluster = cluster_of(self.header.as_ref());
        text.line(format!("Member {:16x} added{role}to cluster {cluster:16x}", member.id));
    }

    fn json(&self, style: Style) -> Option<String> {
        let member = self.member.as_ref().map(|member| member_json(member, style));
        let object = with_header(self.header.as_ref(), style).object("member", member);
        Some(object.embed(Some(only_members_json(&self.members, style))).finish())
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

/// The response to removing, updating or promoting a member.
struct ChangeAnswer {
    id: MemberId,
    change: &'static str,
    header: Option<ResponseHeader>,
    members: Vec<Member>,
}

impl Answer for ChangeAnswer {
    fn simple(&self, _: Style, text: &mut Text) {
        let cluster = cluster_of(self.header.as_ref());
        text.line(format!("Member {:16x} {} cluster {cluster:16x}", self.id.0, self.change));
    }

    fn json(&self, style: Style) -> Option<String> {
        Some(members_json(self.header.as_ref(), &self.members, style).finish())
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        // All these responses have the same protobuf fields.
        Some(MemberListResponse { header: self.header, members: self.members.clone() }.encode_to_vec())
    }
}

fn row(member: &Member) -> Vec<String> {
    vec![
        format!("{:x}", member.id),
        if member.name.is_empty() { "unstarted" } else { "started" }.to_owned(),
        member.name.clone(),
        member.peer_urls.join(","),
        member.client_urls.join(","),
        member.is_learner.to_string(),
    ]
}

impl Answer for MemberListResponse {
    fn simple(&self, _: Style, text: &mut Text) {
        self.members.iter().for_each(|member| text.line(row(member).join(", ")));
    }

    fn fields(&self, style: Style) -> Option<Text> {
        let mut text = Text::default();
        text.header_fields(self.header.as_ref(), style);
        for member in &self.members {
            text.id_field("ID", member.id, style);
            text.quoted_field("Name", member.name.as_bytes());
            member.peer_urls.iter().for_each(|url| text.quoted_field("PeerURL", url.as_bytes()));
            member.client_urls.iter().for_each(|url| text.quoted_field("ClientURL", url.as_bytes()));
            text.field("IsLearner", member.is_learner);
            text.line("");
        }
        Some(text)
    }

    fn json(&self, style: Style) -> Option<String> {
        Some(members_json(self.header.as_ref(), &self.members, style).finish())
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }

    fn table(&self, _: Style) -> Option<String> {
        let rows: Vec<_> = self.members.iter().map(row).collect();
        Some(print::table(&["ID", "Status", "Name", "Peer Addrs", "Client Addrs", "Is Learner"], &rows))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_urls_cause_the_same_errors_as_in_go() {
        for url in ["http://127.0.0.1:1", " https://[::1]:2380", "unix:anything", "HTTP://name:1"] {
            assert_eq!(check_url(url), Ok(()), "{url}");
        }
        for (url, text) in [
            ("127.0.0.1:1", "parse \"127.0.0.1:1\": first path segment in URL cannot contain colon"),
            ("name", "URL scheme must be http, https, unix, or unixs: name"),
            ("http://name", "URL address does not have the form \"host:port\": http://name"),
            ("http://name:1/path", "URL must not contain a path: http://name:1/path"),
            ("http://name:x", "parse \"http://name:x\": invalid port \":x\" after host"),
            ("://name:1", "parse \"://name:1\": missing protocol scheme"),
        ] {
            assert_eq!(check_url(url), Err(text.to_owned()), "{url}");
        }
    }
}
