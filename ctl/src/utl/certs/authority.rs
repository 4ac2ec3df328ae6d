//! The authority of a folder, and the three steps that replace it while members run. The files say which step is next:
//!
//! | after | `ca.crt` has | `ca.key` is of | `ca-next.key` |
//! |---|---|---|---|
//! | `add` | the new and the old | the old | exists |
//! | `switch` | the new and the old | the new | – |
//! | `drop` | the new | the new | – |

use std::path::{Path, PathBuf};

use kvorum_authority::issuing::{Authority, authority_certificate, authority_name};
use kvorum_net::certs_dir::{CertsDir, Holder, files_text};
use rcgen::{BasicConstraints, KeyPair};

use super::folder::{self, LockedFolder, Stored, read_certificates, read_key};
use super::revocation::{Revoked, unrevoked_holders};
use super::{DAYS, Keys, certs_dir, reissue, validity};
use crate::command::{Action, Command, EXIT_ERROR, Failure, Parsed};

pub const COMMAND: Command = Command {
    name: "authority",
    operands: "<add, switch or drop>",
    about: "Replace the authority without a stop, in three steps",
    long: "Replace the authority without a stop: run add, switch and drop, in this order. After each step, copy the \
        changed\n.crt files to all members and clients before you go on. Kvorum reads them while it runs; restart a \
        member of etcd.",
    action: Action::Group(&[
        Command {
            name: "add",
            about: "Make the next authority, and trust it besides the old one",
            action: Action::Perform(add),
            ..Command::EMPTY
        },
        Command {
            name: "switch",
            about: "Replace ca.key by the next authority's, and issue all certificates with it",
            flags: &[DAYS],
            action: Action::Perform(switch),
            ..Command::EMPTY
        },
        Command {
            name: "drop",
            about: "Stop trusting the old authority",
            action: Action::Perform(drop_old),
            ..Command::EMPTY
        },
    ]),
    ..Command::EMPTY
};

/// The authorities in `ca.crt`.
pub fn trusted(files: &CertsDir) -> Result<Vec<Stored>, Failure> {
    read_certificates(&files.authorities())?.ok_or_else(|| {
        refusal(&files.authorities(), "is missing", "Correct --certs-dir, or run `kvorumutl certs create`.")
    })
}

/// The authority that signs.
pub fn current(folder: &LockedFolder) -> Result<Authority, Failure> {
    let path = &key_file(folder);
    let trusted = trusted(&folder.files)?;
    let replace = "replace the authority: see `kvorumutl certs authority --help`.";
    let Some(key) = read_key(path)? else {
        return Err(refusal(path, "is missing", &format!("Run this where that key is. If it is lost, {replace}")));
    };
    match find(&trusted, &key) {
        Some(certificate) => Ok(Authority::new(key, &certificate.fields)),
        None => {
            let problem = "is not the key of an authority in ca.crt that this tool has made";
            Err(refusal(path, problem, &format!("Restore the right files, or {replace}")))
        }
    }
}

/// Like [`current`], but makes one in a new folder.
pub fn current_or_first(folder: &LockedFolder) -> Result<Authority, Failure> {
    let file = folder.files.authorities();
    if read_certificates(&file)?.is_none() {
        if read_key(&key_file(folder))?.is_none() && !folder::holders(&folder.files)?.is_empty() {
            let remedy = "Restore ca.crt and ca.key, or use an empty folder for a new authority.";
            return Err(refusal(folder.files.path(), "has certificates, but not their authority", remedy));
        }
        folder.write_certificates(&file, certificate_for(&folder.key_or_new(&key_file(folder))?)?)?;
    }
    current(folder)
}

/// Needs no `ca.key`, so it also replaces an authority whose key is lost.
fn add(parsed: &Parsed) -> Result<(), Failure> {
    let folder = open(parsed)?;
    let file = folder.files.authorities();
    let trusted = trusted(&folder.files)?;
    let is_switched = || current(&folder).is_ok_and(|authority| authority.has_issued(&trusted[0].fields));
    if trusted.len() > 1 && !next_key_file(&folder).exists() && is_switched() {
        let remedy = "Finish the last change first: `kvorumutl certs authority switch`, then `drop`.";
        return Err(refusal(&file, "still has an old authority", remedy));
    }
    let key = folder.key_or_new(&next_key_file(&folder))?;
    if find(&trusted, &key).is_some() {
        folder::report("kept", &file)?;
    } else {
        let old: String = trusted.iter().map(|authority| &*authority.pem).collect();
        folder.write_certificates(&file, certificate_for(&key)? + &old)?;
    }
    eprintln!("Next: copy ca.crt to all members and clients, then run `kvorumutl certs authority switch`.");
    Ok(())
}

fn switch(parsed: &Parsed) -> Result<(), Failure> {
    let validity = validity(parsed)?;
    let folder = open(parsed)?;
    let trusted = trusted(&folder.files)?;
    let next = read_key(&next_key_file(&folder))?;
    if trusted.len() == 1 || next.as_ref().is_some_and(|key| find(&trusted, key).is_none()) {
        let remedy = "Run `kvorumutl certs authority add` first.";
        return Err(refusal(&folder.files.authorities(), "has no next authority", remedy));
    }
    if next.is_some() {
        folder.rename(&next_key_file(&folder), &key_file(&folder))?;
        folder::report("wrote", &key_file(&folder))?;
    }
    let authority = current(&folder)?;
    if next.is_some() {
        Revoked::read(&folder.files)?.write(&folder, &authority)?;
    }
    reissue(&folder, &authority, &issued_by_others(&folder, &authority)?, validity, Keys::Same)?;
    eprintln!("Next: copy each certificate to its member or user, then run `kvorumutl certs authority drop`.");
    Ok(())
}

fn drop_old(parsed: &Parsed) -> Result<(), Failure> {
    let folder = open(parsed)?;
    let file = folder.files.authorities();
    let remedy = "Run `kvorumutl certs authority switch` first.";
    if next_key_file(&folder).exists() {
        return Err(refusal(&next_key_file(&folder), "does not sign yet", remedy));
    }
    let authority = current(&folder)?;
    let left_behind = issued_by_others(&folder, &authority)?;
    if !left_behind.is_empty() {
        let problem = format!("has certificates of an old authority: {}", files_text(&left_behind));
        return Err(refusal(folder.files.path(), &problem, remedy));
    }
    let (kept, old): (Vec<_>, Vec<_>) =
        trusted(&folder.files)?.into_iter().partition(|trusted| authority.has_issued(&trusted.fields));
    if old.is_empty() {
        folder::report("kept", &file)?;
    } else {
        folder.write_certificates(&file, kept.into_iter().map(|kept| kept.pem).collect::<String>())?;
    }
    eprintln!("Last: copy ca.crt to all members and clients.");
    Ok(())
}

/// The authorities of this tool sign no other authority.
fn certificate_for(key: &KeyPair) -> Result<String, Failure> {
    Ok(authority_certificate(key, BasicConstraints::Constrained(0))?)
}

fn open(parsed: &Parsed) -> Result<LockedFolder, Failure> {
    LockedFolder::open(certs_dir(parsed)?)
}

fn find<'a>(trusted: &'a [Stored], key: &KeyPair) -> Option<&'a Stored> {
    let name = authority_name(key);
    trusted.iter().find(|authority| authority.fields.common_name == name)
}

fn issued_by_others(folder: &LockedFolder, authority: &Authority) -> Result<Vec<Holder>, Failure> {
    let mut holders = Vec::new();
    for holder in unrevoked_holders(&folder.files)? {
        if !authority.has_issued(&folder::certificate_of(&folder.files, &holder)?.fields) {
            holders.push(holder);
        }
    }
    Ok(holders)
}

fn key_file(folder: &LockedFolder) -> PathBuf {
    folder.files.authority_key()
}

fn next_key_file(folder: &LockedFolder) -> PathBuf {
    folder.files.path().join("ca-next.key")
}

fn refusal(path: &Path, problem: &str, remedy: &str) -> Failure {
    Failure::new(EXIT_ERROR, format!("{} {problem}", path.display())).with_detail(remedy)
}
