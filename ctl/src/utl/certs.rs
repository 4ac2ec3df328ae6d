//! `certs`: makes, lists, renews and revokes the files of `--certs-dir`, and changes their authority.
//!
//! Every command compares the folder with what it should hold, and writes only the difference, so it can be repeated
//! after an interruption. A key is written before its certificate. Only `authority switch` and `renew --new-keys`
//! replace a key.

mod authority;
mod folder;
mod revocation;
mod revoke;
mod wanted;

use std::path::Path;
use std::time::{Duration, SystemTime};

use kvorum_authority::issuing::{self, Authority, IssueError, Subject};
use kvorum_base::calendar::utc_text;
use kvorum_base::golang::quote;
use kvorum_net::certificate::CertificateFields;
use kvorum_net::certs_dir::{CertsDir, Holder};
use rcgen::KeyPair;
use serde_json::json;

use super::{OutputFormat, is_json, output_format};
use crate::command::{Action, Command, EXIT_ERROR, Failure, Flag, Parsed};
use crate::print;
use folder::{LockedFolder, read_certificates};
use revocation::Revoked;
use wanted::{CLIENTS, MEMBERS, USERS};

const CERTS_DIR: Flag = Flag::text("certs-dir", "the folder of the certificates");
const DAYS: Flag =
    Flag::count("days", "how long new certificates are valid, at most as long as their authority").or("365");
const NEW_KEYS: Flag = Flag::switch("new-keys", "also replace the keys");

pub(super) const COMMAND: Command = Command {
    name: "certs",
    operands: "<subcommand>",
    about: "Make, list, renew and revoke certificates for members and users",
    long: "Make, list, renew and revoke the certificates in a folder that kvorum and kvorumctl take as --certs-dir. \
        A member\nneeds ca.crt and its own two files, and so does a user. Only these commands need ca.key: \
        keep it elsewhere.",
    examples: &[],
    flags: &[CERTS_DIR],
    action: Action::Group(&[
        Command {
            name: "create",
            about: "Make an authority and certificates, as far as they are missing",
            long: "Make an authority and certificates, as far as they are missing. Keys that exist stay: `renew \
                --new-keys`\nreplaces them. A member's certificate is valid for localhost, its earlier hosts and those \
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
            about: "Issue all certificates again, or the named ones, for the same keys or for new ones",
            examples: &[
                ("Renew one", "kvorumutl certs renew --certs-dir certs member-m1"),
                ("Replace its key too", "kvorumutl certs renew --certs-dir certs --new-keys member-m1"),
            ],
            flags: &[DAYS, NEW_KEYS],
            action: Action::Perform(renew),
            ..Command::EMPTY
        },
        revoke::COMMAND,
        authority::COMMAND,
    ]),
};

impl From<IssueError> for Failure {
    fn from(error: IssueError) -> Self {
        let failure = Self::new(EXIT_ERROR, error.to_string());
        match error {
            IssueError::Expired => failure.with_detail("Replace it: see `kvorumutl certs authority --help`."),
            IssueError::NoRandomness | IssueError::Library(_) => failure,
        }
    }
}

fn create(parsed: &Parsed) -> Result<(), Failure> {
    let wanted = wanted::subjects(parsed)?;
    let validity = validity(parsed)?;
    let files = certs_dir(parsed)?;
    let folder = LockedFolder::create(files)?;
    wanted::warn_of_other_case(wanted.keys(), &folder::holders(&folder.files)?);
    let authority = authority::current_or_first(&folder)?;
    let revoked = Revoked::read(&folder.files)?;

    for (holder, mut subject) in wanted {
        let file = folder.files.certificate(&holder);
        let old = read_certificates(&file)?.map(|mut chain| chain.remove(0));
        let old_subject = old.as_ref().map(|old| Subject::of(&holder, &old.fields));
        if let Some(old_subject) = &old_subject {
            subject = subject.merged_with(old_subject).ok_or_else(|| other_subject(&file, &holder, old_subject))?;
        }
        let key = folder.key_or_new(&folder.files.key(&holder))?;
        revoked.refuse_key(&holder, &key)?;

        let is_usable =
            old.is_some_and(|old| old.is_for(&key) && authority.has_issued(&old.fields) && !old.is_expired());
        if is_usable && old_subject.as_ref() == Some(&subject) {
            folder::report("kept", &file)?;
            if parsed.is_given(&DAYS) {
                eprintln!("Note: {holder} keeps its expiry date; `kvorumutl certs renew --days` changes that.");
            }
        } else {
            let certificate = authority.issue(&holder, &subject, &key, validity)?;
            revocation::record_replaced(&folder, &holder)?;
            folder.write_certificates(&file, &certificate)?;
        }
    }
    Ok(())
}

/// The failure for a user's certificate that exists, but logs in differently than `create` shall make it.
fn other_subject(file: &Path, holder: &Holder, existing: &Subject) -> Failure {
    let difference = match existing {
        Subject::User { name } if name != holder.name() => format!("logs in as {}", quote(name)),
        _ => "was made with the other of --users and --clients".to_owned(),
    };
    Failure::new(EXIT_ERROR, format!("{} {difference}", file.display()))
        .with_detail("Choose another name, or delete that file.")
}

fn renew(parsed: &Parsed) -> Result<(), Failure> {
    let validity = validity(parsed)?;
    let folder = LockedFolder::open(certs_dir(parsed)?)?;
    let authority = authority::current(&folder)?;
    let holders = match &parsed.operands[..] {
        [] => revocation::unrevoked_holders(&folder.files)?,
        _ => wanted::named_holders(parsed, &folder.files)?,
    };
    if holders.is_empty() {
        eprintln!("Warning: {} has no certificate to renew", folder.files.path().display());
        return Ok(());
    }

    let keys = if parsed.is_set(&NEW_KEYS) { Keys::New } else { Keys::Same };
    reissue(&folder, &authority, &holders, validity, keys)?;
    if keys == Keys::New {
        eprintln!(
            "Next: copy each key and certificate to its owner. The old keys work until their certificates expire, or \
             until `kvorumutl certs revoke --replaced`."
        );
    }
    Ok(())
}

/// The keys for which certificates are issued again.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Keys {
    Same,
    New,
}

/// Writes nothing unless all of these certificates can be issued.
fn reissue(
    folder: &LockedFolder,
    authority: &Authority,
    holders: &[Holder],
    validity: Duration,
    keys: Keys,
) -> Result<(), Failure> {
    let revoked = Revoked::read(&folder.files)?;
    let mut issued = Vec::new();
    for holder in holders {
        let subject = Subject::of(holder, &folder::certificate_of(&folder.files, holder)?.fields);
        let key = if keys == Keys::New { issuing::new_key()? } else { existing_key(&folder.files, holder)? };
        revoked.refuse_key(holder, &key)?;
        issued.push((holder, authority.issue(holder, &subject, &key, validity)?, key));
    }

    for (holder, certificate, key) in issued {
        revocation::record_replaced(folder, holder)?;
        if keys == Keys::New {
            folder.write_key(&folder.files.key(holder), &key)?;
        }
        folder.write_certificates(&folder.files.certificate(holder), &certificate)?;
    }
    Ok(())
}

fn existing_key(files: &CertsDir, holder: &Holder) -> Result<KeyPair, Failure> {
    let file = files.key(holder);
    folder::read_key(&file)?.ok_or_else(|| {
        Failure::new(EXIT_ERROR, format!("{} is missing", file.display())).with_detail(
            "Copy it back, or make a new key with `kvorumutl certs renew --new-keys`, or delete its certificate.",
        )
    })
}

fn list(parsed: &Parsed) -> Result<String, Failure> {
    let files = certs_dir(parsed)?;
    let holders = folder::holders(&files)?;
    let revoked = Revoked::read(&files)?;
    let mut listed: Vec<(String, CertificateFields, Vec<String>, bool)> = Vec::new();
    for authority in authority::trusted(&files)? {
        listed.push(("ca".to_owned(), authority.fields, Vec::new(), false));
    }
    for holder in holders {
        let certificate = folder::certificate_of(&files, &holder)?;
        let hosts = Subject::of(&holder, &certificate.fields).hosts();
        let is_revoked = revoked.has(&certificate);
        listed.push((holder.to_string(), certificate.fields, hosts, is_revoked));
    }

    let expiry = |fields: &CertificateFields| utc_text(issuing::end_of(fields)).replace(".000000", "");
    let days_left = |fields: &CertificateFields| {
        issuing::end_of(fields)
            .duration_since(SystemTime::now())
            .ok()
            .map(|left| left.as_secs() / issuing::DAY.as_secs())
    };
    if is_json(parsed)? {
        let objects = listed.iter().map(|(name, fields, hosts, is_revoked)| {
            json!({
                "name": name,
                "expires": expiry(fields),
                "expired": days_left(fields).is_none(),
                "revoked": is_revoked,
                "authority": fields.issuer_common_name,
                "hosts": hosts,
            })
        });
        return Ok(format!("{}\n", objects.collect::<serde_json::Value>()));
    }
    let rows = listed.into_iter().map(|(name, fields, hosts, is_revoked)| {
        let left = days_left(&fields).map_or("expired".to_owned(), |days| format!("{days} days"));
        let left = if is_revoked { "revoked".to_owned() } else { left };
        vec![name, expiry(&fields), left, fields.issuer_common_name, hosts.join(" ")]
    });
    Ok(match output_format(parsed)? {
        OutputFormat::Table => {
            print::table(&["name", "expires", "left", "authority", "hosts"], &rows.collect::<Vec<_>>())
        }
        _ => rows.map(|row| row.join(", ").trim_end_matches(", ").to_owned() + "\n").collect(),
    })
}

fn certs_dir(parsed: &Parsed) -> Result<CertsDir, Failure> {
    match kvorum_base::shell::unquoted(parsed.value(&CERTS_DIR)) {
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
