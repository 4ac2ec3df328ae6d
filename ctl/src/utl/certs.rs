//! `certs`: makes, lists and renews the files of `--certs-dir`, and changes their authority.
//!
//! Every command compares the folder with what it should hold, and writes only the difference, so it can be repeated
//! after an interruption. A key is written before its certificate. Only `authority switch` replaces a key.

mod authority;
mod folder;
mod issuing;

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use kvorum_base::calendar::utc_text;
use kvorum_base::golang::quote;
use kvorum_base::urls::Url;
use kvorum_net::certificate::CertificateFields;
use kvorum_net::certs_dir::{CertsDir, Holder, files_text};
use serde_json::json;

use super::{OutputFormat, is_json, output_format};
use crate::command::{Action, Command, EXIT_ERROR, Failure, Flag, Parsed};
use crate::print;
use folder::{LockedFolder, file_failure, read_certificates};
use issuing::{Authority, Subject};

const CERTS_DIR: Flag = Flag::text("certs-dir", "the folder of the certificates");
const MEMBERS: Flag = Flag::text("members", "members as name=host, separated by commas; repeat a name for more hosts");
const USERS: Flag = Flag::text("users", "users, separated by commas; such a certificate logs in as its user");
const CLIENTS: Flag =
    Flag::text("clients", "like --users, but the certificates log nobody in: for browsers and the JSON gateway");
const DAYS: Flag =
    Flag::count("days", "how long new certificates are valid, at most as long as their authority").or("365");

/// RFC 5280's limit for a common name.
const NAME_BYTES_MAX: usize = 64;

pub(super) const COMMAND: Command = Command {
    name: "certs",
    operands: "<subcommand>",
    about: "Make, list and renew certificates for members and users",
    long: "Make, list and renew the certificates in a folder that kvorum and kvorumctl take as --certs-dir. A member \
        needs\nca.crt and its own two files, and so does a user. Only these commands need ca.key: keep it elsewhere.",
    examples: &[],
    flags: &[CERTS_DIR],
    action: Action::Group(&[
        Command {
            name: "create",
            about: "Make an authority and certificates, as far as they are missing",
            long: "Make an authority and certificates, as far as they are missing. Keys that exist stay: to replace \
                one, delete\nit first. A member's certificate is valid for localhost, its earlier hosts and those \
                given here, which may be\nnames, wildcards, IP addresses or URLs, as in --initial-cluster.",
            examples: &[
                (
                    "Three members and the user root",
                    "kvorumutl certs create --certs-dir certs --members m1=10.0.0.1,m2=10.0.0.2,m3=10.0.0.3 --users \
                     root",
                ),
                ("One more name for m1", "kvorumutl certs create --certs-dir certs --members m1=etcd.example.com"),
            ],
            flags: &[MEMBERS, USERS, CLIENTS, DAYS],
            action: Action::Perform(create),
            ..Command::EMPTY
        },
        Command {
            name: "list",
            about: "Show the certificates, and when they expire",
            examples: &[("Show them", "kvorumutl certs list --certs-dir certs -w table")],
            action: Action::Run(list),
            ..Command::EMPTY
        },
        Command {
            name: "renew",
            operands: "[member-NAME | user-NAME]...",
            about: "Issue all certificates again, or the named ones, for the same keys",
            examples: &[("Renew one", "kvorumutl certs renew --certs-dir certs member-m1")],
            flags: &[DAYS],
            action: Action::Perform(renew),
            ..Command::EMPTY
        },
        authority::COMMAND,
    ]),
};

fn create(parsed: &Parsed) -> Result<(), Failure> {
    refuse_operands(parsed)?;
    let wanted = wanted_subjects(parsed)?;
    let validity = validity(parsed)?;
    let files = certs_dir(parsed)?;
    std::fs::create_dir_all(files.path()).map_err(|error| file_failure(files.path(), &error))?;
    let folder = LockedFolder::open(files)?;
    let authority = authority::current_or_first(&folder)?;
    for (holder, mut subject) in wanted {
        let file = folder.files.certificate(&holder);
        let key_file = folder.files.key(&holder);
        let old = read_certificates(&file)?.map(|mut chain| chain.remove(0));
        let old_subject = old.as_ref().map(|old| Subject::of(&holder, &old.fields));
        if let Some(old_subject) = &old_subject {
            subject = subject.merged_with(old_subject).ok_or_else(|| {
                let text = format!("{} was made with the other of --users and --clients", file.display());
                Failure::new(EXIT_ERROR, text).with_detail("Choose another name, or delete that file.")
            })?;
        }
        let key = folder.key_or_new(&key_file)?;
        let is_usable =
            old.is_some_and(|old| old.is_for(&key) && authority.has_issued(&old.fields) && !old.is_expired());
        if is_usable && old_subject.as_ref() == Some(&subject) {
            folder::report("kept", &file)?;
        } else {
            folder.write_certificates(&file, &authority.issue(&holder, &subject, &key, validity)?)?;
        }
    }
    Ok(())
}

fn renew(parsed: &Parsed) -> Result<(), Failure> {
    let validity = validity(parsed)?;
    let folder = LockedFolder::open(certs_dir(parsed)?)?;
    let authority = authority::current(&folder)?;
    let mut holders = folder::holders(&folder.files)?;
    let is_named = |holder: &Holder, word: &str| holder.to_string() == word;
    if let Some(word) = parsed.operands.iter().find(|word| !holders.iter().any(|holder| is_named(holder, word))) {
        let text = format!("{} has no {word}.crt, but {}", folder.files.path().display(), files_text(&holders));
        return Err(Failure::usage(text));
    }
    holders.retain(|holder| parsed.operands.is_empty() || parsed.operands.iter().any(|word| is_named(holder, word)));
    reissue(&folder, &authority, &holders, validity)
}

/// Writes nothing unless all of these certificates can be issued.
fn reissue(
    folder: &LockedFolder,
    authority: &Authority,
    holders: &[Holder],
    validity: Duration,
) -> Result<(), Failure> {
    let mut issued = Vec::new();
    for holder in holders {
        let subject = Subject::of(holder, &folder::certificate_of(&folder.files, holder)?);
        let key_file = folder.files.key(holder);
        let key = folder::read_key(&key_file)?.ok_or_else(|| {
            Failure::new(EXIT_ERROR, format!("{} is missing", key_file.display())).with_detail(
                "Copy it back, or make a new key with `kvorumutl certs create`, or delete its certificate.",
            )
        })?;
        issued.push((folder.files.certificate(holder), authority.issue(holder, &subject, &key, validity)?));
    }
    issued.iter().try_for_each(|(file, certificate)| folder.write_certificates(file, certificate))
}

fn list(parsed: &Parsed) -> Result<String, Failure> {
    refuse_operands(parsed)?;
    let files = certs_dir(parsed)?;
    let holders = folder::holders(&files)?;
    let mut listed: Vec<(String, CertificateFields, Vec<String>)> = Vec::new();
    for authority in authority::trusted(&files)? {
        listed.push(("ca".to_owned(), authority.fields, Vec::new()));
    }
    for holder in holders {
        let fields = folder::certificate_of(&files, &holder)?;
        let hosts = Subject::of(&holder, &fields).hosts();
        listed.push((holder.to_string(), fields, hosts));
    }
    let expiry = |fields: &CertificateFields| utc_text(issuing::end_of(fields)).replace(".000000", "");
    let days_left = |fields: &CertificateFields| {
        issuing::end_of(fields)
            .duration_since(SystemTime::now())
            .ok()
            .map(|left| left.as_secs() / issuing::DAY.as_secs())
    };
    if is_json(parsed)? {
        let objects = listed.iter().map(|(name, fields, hosts)| {
            json!({
                "name": name,
                "expires": expiry(fields),
                "expired": days_left(fields).is_none(),
                "authority": fields.issuer_common_name,
                "hosts": hosts,
            })
        });
        return Ok(format!("{}\n", objects.collect::<serde_json::Value>()));
    }
    let rows = listed.into_iter().map(|(name, fields, hosts)| {
        let left = days_left(&fields).map_or("expired".to_owned(), |days| format!("{days} days"));
        vec![name, expiry(&fields), left, fields.issuer_common_name, hosts.join(" ")]
    });
    Ok(match output_format(parsed)? {
        OutputFormat::Table => {
            print::table(&["name", "expires", "left", "authority", "hosts"], &rows.collect::<Vec<_>>())
        }
        _ => rows.map(|row| row.join(", ").trim_end_matches(", ").to_owned() + "\n").collect(),
    })
}

fn wanted_subjects(parsed: &Parsed) -> Result<BTreeMap<Holder, Subject>, Failure> {
    let items = |flag: &Flag| parsed.value(flag).split(',').map(str::trim).filter(|item| !item.is_empty());
    let mut subjects = Vec::new();
    for member in items(&MEMBERS) {
        let (name, host) = member.split_once('=').unwrap_or((member, "localhost"));
        let url = Url::parse(host).ok();
        let subject = Subject::member(url.as_ref().map_or(host, Url::host)).ok_or_else(|| {
            Failure::usage(format!("--members: {} is no host name, IP address or URL", quote(host)))
                .with_detail("Write hosts without a port, as in m1=10.0.0.1,m1=m1.example.com.")
        })?;
        subjects.push((Holder::Member(name.to_owned()), subject));
    }
    subjects.extend(items(&USERS).map(|name| (Holder::User(name.to_owned()), Subject::User)));
    subjects.extend(items(&CLIENTS).map(|name| (Holder::User(name.to_owned()), Subject::Anonymous)));
    let mut wanted = BTreeMap::new();
    for (holder, mut subject) in subjects {
        let name = holder.name();
        if name.is_empty()
            || name.len() > NAME_BYTES_MAX
            || name.contains(|letter: char| letter == '/' || letter.is_control())
        {
            let name = quote(name);
            return Err(Failure::usage(format!("{name} is no name: use 1 to {NAME_BYTES_MAX} bytes, without a slash")));
        }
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

fn certs_dir(parsed: &Parsed) -> Result<CertsDir, Failure> {
    match parsed.value(&CERTS_DIR) {
        "" => Err(Failure::usage("name the folder with --certs-dir")),
        path => Ok(CertsDir::new(path)),
    }
}

fn validity(parsed: &Parsed) -> Result<Duration, Failure> {
    match parsed.value(&DAYS).parse().unwrap_or(u32::MAX) {
        0 => Err(Failure::usage("--days must be at least 1")),
        days => Ok(issuing::DAY * days),
    }
}

fn refuse_operands(parsed: &Parsed) -> Result<(), Failure> {
    match parsed.operands.first() {
        Some(word) => Err(Failure::usage(format!("unexpected argument {}: see --help", quote(word.bytes())))),
        None => Ok(()),
    }
}
