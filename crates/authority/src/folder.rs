//! The folder of certificates of a member that `kvorum init` or `kvorum join` has set up. Ports and tools read these
//! files at any time, so each is replaced in one step, and only if its content changes.

use std::collections::BTreeSet;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use kvorum_base::golang::io_error_text;
use kvorum_net::certificate::{CertificateFields, revoked_serials};
use kvorum_net::certs_dir::{CertsDir, Holder};
use kvorum_net::identity;
use rcgen::KeyPair;

use crate::Digest;
use crate::issuing::{AUTHORITY_VALIDITY, Authority, IssueError, Subject, certificate_pem, new_key};
use crate::keyring::Keyring;
use crate::records::{Record, Records};
use crate::token::Token;

const ROOT: &str = "root";

/// The records that `kvorum init` or `kvorum join` leaves for its member to propose, one in each line.
const PENDING_RECORDS: &str = "pending-records";

/// Has the hash of the token of `kvorum join`, until the member first serves.
const UNFINISHED_JOIN: &str = "unfinished-join";

#[derive(Debug, thiserror::Error)]
pub enum FolderError {
    #[error("{path}: {}", io_error_text(.error))]
    File { path: PathBuf, error: io::Error },
    /// The parser's own text could quote the key.
    #[error("{0} is damaged: copy that file from another member")]
    DamagedKeyring(PathBuf),
    #[error(transparent)]
    Issue(#[from] IssueError),
}

/// The certificate that a member wants for itself.
#[derive(Clone, Debug)]
pub struct MemberCertificate {
    pub name: String,
    pub subject: Subject,
    pub lifetime: Duration,
}

#[derive(Clone, Debug)]
pub struct Folder(pub CertsDir);

impl Folder {
    /// `None` if the folder's certificates are managed elsewhere, or the member was removed.
    pub fn keyring(&self) -> Result<Option<Keyring>, FolderError> {
        let path = self.0.keyring();
        let parse =
            |json: Vec<u8>| serde_json::from_slice(&json).map_err(|_| FolderError::DamagedKeyring(path.clone()));
        read(&path)?.map(parse).transpose()
    }

    pub fn write_keyring(&self, keyring: &Keyring) -> Result<(), FolderError> {
        write(&self.0.keyring(), serde_json::to_vec_pretty(keyring).expect("plain fields always serialize"))
    }

    /// Deletes the keys with which a removed member could still act in its cluster.
    pub fn delete_cluster_keys(&self) -> Result<(), FolderError> {
        remove(&self.0.key(&Holder::User(ROOT.to_owned()))).and_then(|()| remove(&self.0.keyring()))
    }

    /// Issues the certificates of the member and of root, as far as they are due. Returns whether the member's was.
    pub fn renew(&self, keyring: &Keyring, member: &MemberCertificate) -> Result<bool, FolderError> {
        let authority = keyring.authority();
        let root = Subject::User { name: ROOT.to_owned() };
        self.renew_one(&authority, &Holder::User(ROOT.to_owned()), &root, AUTHORITY_VALIDITY, "")?;
        let holder = Holder::Member(member.name.clone());
        self.renew_one(&authority, &holder, &member.subject, member.lifetime, &keyring.chain())
    }

    fn renew_one(
        &self,
        authority: &Authority,
        holder: &Holder,
        subject: &Subject,
        lifetime: Duration,
        chain: &str,
    ) -> Result<bool, FolderError> {
        let (key_file, file) = (self.0.key(holder), self.0.certificate(holder));
        let stored_key = read(&key_file)?.and_then(|pem| KeyPair::from_pem(str::from_utf8(&pem).ok()?).ok());
        let key = stored_key.map_or_else(new_key, Ok)?;
        write(&key_file, key.serialize_pem())?;

        let pair = read(&file)?.and_then(|pem| identity::certified_key(&pem, key.serialize_pem().as_bytes()).ok());
        let is_good = pair.and_then(|pair| CertificateFields::parse(&pair.cert[0]).ok()).is_some_and(|old| {
            Subject::of(holder, &old) == *subject && !authority.should_renew(&old, lifetime, SystemTime::now())
        });
        if !is_good {
            write(&file, authority.issue(holder, subject, &key, lifetime)? + chain)?;
        }
        Ok(!is_good)
    }

    /// Writes whom the ports trust, and whom they reject.
    pub fn write_trust(&self, keyring: &Keyring, records: &Records) -> Result<(), FolderError> {
        let authority = keyring.authority();
        let revoked = records.0.iter().filter_map(|record| match record {
            Record::Revoked(serial) => Some(serial.clone()),
            _ => None,
        });
        let listed = self.revoked()?;
        let all: BTreeSet<_> = revoked.chain(listed.iter().cloned()).collect();
        if all != listed {
            write(&self.0.revocation_list(), authority.revocation_list(&all)?)?;
        }

        let earlier = records.credentials().filter(|one| !one.is_revoked && !authority.has_issued(&one.fields));
        let earlier: String = earlier.map(|credential| certificate_pem(credential.der)).collect();
        write(&self.0.trusted_clients(), keyring.trusted() + &earlier)?;
        write(&self.0.authorities(), keyring.trusted())
    }

    /// The serial numbers in the revocation list. A damaged list has none, so that it is written again.
    pub fn revoked(&self) -> Result<BTreeSet<Vec<u8>>, FolderError> {
        let list = read(&self.0.revocation_list())?;
        Ok(list.and_then(|der| revoked_serials(&der).ok()).into_iter().flatten().collect())
    }

    pub fn begin_join(&self, token: &Token) -> Result<(), FolderError> {
        write(&self.0.path().join(UNFINISHED_JOIN), Digest::of(&token.secret).0)
    }

    /// Whether a join with this token has written the folder, and its member has not served yet.
    pub fn is_joining_with(&self, token: &Token) -> Result<bool, FolderError> {
        Ok(read(&self.0.path().join(UNFINISHED_JOIN))?.is_some_and(|hash| hash == Digest::of(&token.secret).0))
    }

    pub fn end_join(&self) -> Result<(), FolderError> {
        remove(&self.0.path().join(UNFINISHED_JOIN))
    }

    pub fn pending_records(&self) -> Result<Records, FolderError> {
        let lines = read(&self.0.path().join(PENDING_RECORDS))?.unwrap_or_default();
        Ok(Records::of_keys(lines.split(|byte| *byte == b'\n')))
    }

    /// Without records, removes the file.
    pub fn write_pending_records(&self, records: &[Record]) -> Result<(), FolderError> {
        let path = self.0.path().join(PENDING_RECORDS);
        let lines: String = records.iter().map(|record| record.to_key() + "\n").collect();
        if lines.is_empty() { remove(&path) } else { write(&path, lines) }
    }
}

/// `None` if the file is missing.
pub fn read(path: &Path) -> Result<Option<Vec<u8>>, FolderError> {
    match std::fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        content => content.map(Some).map_err(at(path)),
    }
}

/// Durably gives a file this content, unless it has it. Only the owner may read a new file.
pub fn write(path: &Path, content: impl AsRef<[u8]>) -> Result<(), FolderError> {
    if read(path).is_ok_and(|old| old.as_deref() == Some(content.as_ref())) {
        return Ok(());
    }
    let folder = path.parent().expect("the path is that of a file in a folder");
    let replace = || {
        let mut file = tempfile::NamedTempFile::new_in(folder)?;
        file.write_all(content.as_ref())?;
        file.as_file().sync_all()?;
        file.persist(path)?;
        std::fs::File::open(folder)?.sync_all()
    };
    replace().map_err(at(path))
}

fn remove(path: &Path) -> Result<(), FolderError> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(at(path)(error)),
        _ => Ok(()),
    }
}

fn at(path: &Path) -> impl Fn(io::Error) -> FolderError {
    move |error| FolderError::File { path: path.to_owned(), error }
}
