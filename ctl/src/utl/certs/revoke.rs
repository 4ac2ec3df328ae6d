//! `certs revoke`: adds the certificates of members or users to the revocation list.

use super::folder::{self, LockedFolder};
use super::revocation::{Revoked, unexpired};
use super::{authority, certs_dir, wanted};
use crate::command::{Action, Command, EXIT_ERROR, Failure, Flag, Parsed};

const REPLACED: Flag = Flag::switch("replaced", "revoke only earlier keys, as after `renew --new-keys`");

pub const COMMAND: Command = Command {
    name: "revoke",
    operands: "<member-NAME | user-NAME>...",
    about: "Revoke the keys of members or users, with all their certificates",
    long: "Revoke the keys of members or users, with all their certificates. This writes ca.crl: copy it beside ca.crt \
        on\nevery member. Kvorum reads it while it runs, and closes open connections; etcd needs it in \
        --client-crl-file and\n--peer-crl-file. `renew --new-keys` gives a revoked member or user a new key.",
    examples: &[
        ("Lock a user out", "kvorumutl certs revoke --certs-dir certs user-ann"),
        ("After m1 has got a new key", "kvorumutl certs revoke --certs-dir certs --replaced member-m1"),
    ],
    flags: &[REPLACED],
    action: Action::Perform(revoke),
};

fn revoke(parsed: &Parsed) -> Result<(), Failure> {
    let folder = LockedFolder::open(certs_dir(parsed)?)?;
    let authority = authority::current(&folder)?;
    let mut revoked = Revoked::read(&folder.files)?;
    let mut has_grown = false;

    for holder in wanted::named_holders(parsed, &folder.files)? {
        let current = folder::certificate_of(&folder.files, &holder)?;
        let mut certificates = unexpired(&folder.files, &holder)?;
        if parsed.is_set(&REPLACED) {
            certificates.retain(|certificate| !certificate.has_key_of(&current));
        } else {
            certificates.push(current);
        }
        if certificates.is_empty() {
            return Err(Failure::new(EXIT_ERROR, format!("{holder} has no earlier key with a valid certificate"))
                .with_detail("Run `kvorumutl certs renew --new-keys` first, or leave out --replaced."));
        }
        has_grown |= revoked.add(certificates);
    }

    if has_grown {
        revoked.write(&folder, &authority)?;
    } else {
        folder::report("kept", &folder.files.revocation_list())?;
    }
    eprintln!("Next: copy ca.crl to all members, beside ca.crt. A member accepts the keys until it has that file.");
    Ok(())
}
