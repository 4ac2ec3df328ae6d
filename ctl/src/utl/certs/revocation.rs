//! The revocation list `ca.crl`, and the record of the certificates that it may have to name.
//!
//! Whoever has a leaked key may also have the certificates that a renewal has replaced, and these work until they
//! expire. So each replaced certificate is kept in a file such as `user-ann.replaced`, and is revoked too. The list
//! also names the key itself, which covers certificates that are in no such file, but only Kvorum understands that.

use std::collections::BTreeSet;
use std::path::PathBuf;

use kvorum_authority::issuing::Authority;
use kvorum_base::shell;
use kvorum_net::certificate::{revoked_serials, serial_of_key};
use kvorum_net::certs_dir::{CertsDir, Holder};
use kvorum_net::keys;
use rcgen::KeyPair;

use super::folder::{self, LockedFolder, Stored, read_certificates};
use crate::command::{EXIT_ERROR, Failure};

/// The serial numbers in `ca.crl`.
#[derive(Default)]
pub struct Revoked(BTreeSet<Vec<u8>>);

impl Revoked {
    pub fn read(files: &CertsDir) -> Result<Self, Failure> {
        let path = files.revocation_list();
        let Some(der) = folder::read(&path)? else { return Ok(Self::default()) };
        let serials = revoked_serials(&der).map_err(|_| {
            Failure::new(EXIT_ERROR, format!("{} is no revocation list in DER", path.display()))
                .with_detail("Restore the file, for example from a member. Without it, revoked keys work again.")
        })?;
        Ok(Self(serials.into_iter().collect()))
    }

    pub fn has(&self, certificate: &Stored) -> bool {
        certificate.revoking_serials.iter().any(|serial| self.0.contains(serial))
    }

    /// Returns whether the list has grown.
    pub fn add(&mut self, certificates: Vec<Stored>) -> bool {
        let count_before = self.0.len();
        self.0.extend(certificates.into_iter().flat_map(|certificate| certificate.revoking_serials));
        self.0.len() > count_before
    }

    /// A new certificate for a revoked key would let whoever has that key back in.
    pub fn refuse_key(&self, holder: &Holder, key: &KeyPair) -> Result<(), Failure> {
        let serial = keys::private_key(key.serialize_pem().as_bytes()).ok().and_then(|key| serial_of_key(&key));
        if !serial.is_some_and(|serial| self.0.contains(&serial)) {
            return Ok(());
        }
        let remedy = format!("Replace it with `certs renew --new-keys {}`.", shell::word(&holder.to_string()));
        Err(Failure::new(EXIT_ERROR, format!("the key of {holder} is revoked")).with_detail(remedy))
    }

    /// Writes no list while nothing is revoked.
    pub fn write(&self, folder: &LockedFolder, authority: &Authority) -> Result<(), Failure> {
        if self.0.is_empty() {
            return Ok(());
        }
        folder.write_certificates(&folder.files.revocation_list(), authority.revocation_list(&self.0)?)
    }
}

/// The holders whose certificates are issued again when a command names none.
pub fn unrevoked_holders(files: &CertsDir) -> Result<Vec<Holder>, Failure> {
    let revoked = Revoked::read(files)?;
    let mut holders = Vec::new();
    for holder in folder::holders(files)? {
        if revoked.has(&folder::certificate_of(files, &holder)?) {
            eprintln!("Note: {holder} is revoked, and is left out.");
        } else {
            holders.push(holder);
        }
    }
    Ok(holders)
}

/// Adds a holder's current certificate to the file of its replaced ones, so that it can still be revoked after a
/// renewal. Expired certificates are dropped from that file.
pub fn record_replaced(folder: &LockedFolder, holder: &Holder) -> Result<(), Failure> {
    let pems: BTreeSet<String> = unexpired(&folder.files, holder)?.into_iter().map(|stored| stored.pem).collect();
    if pems.is_empty() {
        return Ok(());
    }
    folder.write_record(&replaced_file(&folder.files, holder), &pems.into_iter().collect::<String>())
}

/// The current and the replaced certificates of a holder, as far as they have not expired.
pub fn unexpired(files: &CertsDir, holder: &Holder) -> Result<Vec<Stored>, Failure> {
    let mut certificates = read_certificates(&replaced_file(files, holder))?.unwrap_or_default();
    certificates.extend(read_certificates(&files.certificate(holder))?.into_iter().flatten().take(1));
    certificates.retain(|certificate| !certificate.is_expired());
    Ok(certificates)
}

fn replaced_file(files: &CertsDir, holder: &Holder) -> PathBuf {
    files.path().join(format!("{holder}.replaced"))
}
