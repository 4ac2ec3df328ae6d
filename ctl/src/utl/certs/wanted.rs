//! Reads from a command line for whom certificates are wanted. What would give a wrong certificate is refused.

use std::collections::BTreeMap;
use std::net::IpAddr;

use kvorum_authority::NAME_BYTES_MAX;
use kvorum_authority::issuing::Subject;
use kvorum_base::flags::list_items;
use kvorum_base::golang::quote;
use kvorum_base::urls::Url;
use kvorum_net::certs_dir::{CertsDir, Holder, files_text};

use super::folder;
use crate::command::{Failure, Flag, Parsed};

pub const MEMBERS: Flag =
    Flag::list("members", "members as name=host, separated by commas; repeat a name for more hosts");
pub const USERS: Flag = Flag::list("users", "users, separated by commas; such a certificate logs in as its user");
pub const CLIENTS: Flag =
    Flag::list("clients", "like --users, but the certificates log nobody in: for browsers and the JSON gateway");

/// What the flags of `certs create` ask for.
pub fn subjects(parsed: &Parsed) -> Result<BTreeMap<Holder, Subject>, Failure> {
    let has_names = parsed.value(&MEMBERS).contains('=');
    let mut subjects = parsed.items(&MEMBERS).map(|item| member(item, has_names)).collect::<Result<Vec<_>, _>>()?;
    let user = |name: &str| (Holder::User(name.to_owned()), Subject::User { name: name.to_owned() });
    subjects.extend(parsed.items(&USERS).map(user));
    subjects.extend(parsed.items(&CLIENTS).map(|name| (Holder::User(name.to_owned()), Subject::Anonymous)));

    let mut wanted = BTreeMap::new();
    for (holder, mut subject) in subjects {
        let name = holder.name();
        check_name(name)?;
        if let Some(earlier) = wanted.get(&holder) {
            let conflict = || Failure::usage(format!("{} is in both --users and --clients", quote(name)));
            subject = subject.merged_with(earlier).ok_or_else(conflict)?;
        }
        wanted.insert(holder, subject);
    }
    if wanted.is_empty() {
        return Err(Failure::usage("name --members, --users or --clients, as in --members m1=10.0.0.1 --users root"));
    }
    Ok(wanted)
}

/// Warns of a new holder whose name differs from another one only in letter case. That is more likely a slip than a
/// second holder, and on some file systems both would have the same files.
pub fn warn_of_other_case<'a>(wanted: impl Iterator<Item = &'a Holder>, existing: &'a [Holder]) {
    let mut known: Vec<&Holder> = existing.iter().collect();
    for holder in wanted.filter(|holder| !existing.contains(holder)) {
        if let Some(other) = known.iter().find(|other| other.to_string().eq_ignore_ascii_case(&holder.to_string())) {
            eprintln!("Warning: {holder} and {other} differ only in letter case, but count as two names");
        }
        known.push(holder);
    }
}

/// The holders that the operands name, as `member-m1`, or by one of their files.
pub fn named_holders(parsed: &Parsed, files: &CertsDir) -> Result<Vec<Holder>, Failure> {
    let holders = folder::holders(files)?;
    let find = |word: &str| {
        let is_named = |holder: &&Holder| {
            let is_file = [files.certificate(holder), files.key(holder)].iter().any(|file| file.ends_with(word));
            is_file || holder.to_string() == word
        };
        holders.iter().find(is_named).cloned().ok_or_else(|| {
            let name = word.trim_end_matches(".crt");
            Failure::usage(format!("{} has no {name}.crt, but {}", files.path().display(), files_text(&holders)))
        })
    };

    let words = parsed.operands.iter().flat_map(|operand| list_items(operand));
    let mut named = words.map(find).collect::<Result<Vec<_>, _>>()?;
    named.sort();
    named.dedup();
    if named.is_empty() {
        return Err(Failure::usage(format!("name one of the certificates: {}", files_text(&holders))));
    }
    Ok(named)
}

/// One item of `--members`. `has_names` says whether any item has the form `name=host`.
fn member(item: &str, has_names: bool) -> Result<(Holder, Subject), Failure> {
    let Some((name, host)) = item.split_once('=') else { return bare_member(item, has_names) };
    let host = list_items(host).next().unwrap_or_default();
    let url = Url::parse(host).ok();
    let subject = Subject::member(url.as_ref().map_or(host, Url::host)).ok_or_else(|| no_host(host))?;
    Ok((Holder::Member(name.trim().to_owned()), subject))
}

/// An item without `=` is the name of a member, and also its host.
fn bare_member(item: &str, has_names: bool) -> Result<(Holder, Subject), Failure> {
    let is_host = item.contains(['.', ':']) || item.eq_ignore_ascii_case("localhost");
    if (is_host && has_names) || item.contains("://") || item.starts_with('*') {
        return Err(Failure::usage(format!("--members: {} has no member's name", quote(item)))
            .with_detail("Write the name before each host, as in m1=10.0.0.1,m1=m1.example.com."));
    }
    let has_several_hosts = is_host && item.contains(char::is_whitespace);
    let is_address = item.contains(':') || (is_host && !item.contains(char::is_alphabetic));
    if has_several_hosts || (is_address && item.parse::<IpAddr>().is_err()) {
        return Err(no_host(item));
    }
    if has_names {
        eprintln!("Note: {0} counts as a member's name. If it is another member's host, write NAME={0}.", quote(item));
    }

    // A name need not be a valid host name.
    let subject = Subject::member(item).unwrap_or_else(|| {
        eprintln!("Warning: {} is no host name, so it is not among the hosts of its certificate", quote(item));
        Subject::member("localhost").expect("that is a host name")
    });
    Ok((Holder::Member(item.to_owned()), subject))
}

fn no_host(text: &str) -> Failure {
    Failure::usage(format!("--members: {} is no host name, IP address or URL", quote(text)))
        .with_detail("Write hosts without a port, and commas between them, as in m1=10.0.0.1,m1=m1.example.com.")
}

fn check_name(name: &str) -> Result<(), Failure> {
    let is_forbidden = |letter: char| letter == '/' || letter.is_control();
    if name.is_empty() || name.len() > NAME_BYTES_MAX || name.contains(is_forbidden) {
        let text = format!("{} is no name: use 1 to {NAME_BYTES_MAX} bytes, without a slash", quote(name));
        return Err(Failure::usage(text));
    }
    if name.contains(['=', '"']) {
        eprintln!("Warning: all of {} counts as the name, including any = or quotes", quote(name));
    }

    // Names such as `Ann Lee` and `system:masters` are valid, but a first word `root` begins a list or a password.
    match name.split_once([' ', ':']) {
        Some(("root", _)) => {
            return Err(Failure::usage("write commas between names, and no password: a certificate needs none"));
        }
        Some(_) => eprintln!("Note: {} counts as one name. Write commas between several.", quote(name)),
        None => {}
    }
    Ok(())
}
