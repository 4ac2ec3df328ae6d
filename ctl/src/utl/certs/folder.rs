//! Reads and writes the files of a folder of certificates. Running members read them too, so a file is never seen half
//! written, and a key is never readable by others.

use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;
use std::time::SystemTime;

use kvorum_authority::issuing::{certificate_pem, end_of, new_key};
use kvorum_base::golang;
use kvorum_net::certificate::{CertificateFields, serials_that_revoke};
use kvorum_net::certs_dir::{CertsDir, Holder};
use kvorum_net::identity;
use rcgen::KeyPair;
use rustix::fs::{FlockOperation, flock};

use crate::command::{EXIT_ERROR, Failure};
use crate::print::print_bytes;
use crate::utl::to_failure;

const KEY_MODE: u32 = 0o600;
const CERTIFICATE_MODE: u32 = 0o644;
const WRITABLE_BY_OTHERS: u32 = 0o002;
const FOLDER_MODE: u32 = 0o777 & !WRITABLE_BY_OTHERS;

/// A file has this name until it is complete. The next command removes what an interruption has left.
const UNFINISHED: &str = ".unfinished";

/// A certificate in a file.
pub struct Stored {
    pub fields: CertificateFields,
    pub pem: String,
    /// Its serial number, and the number that stands for its key.
    pub revoking_serials: Vec<Vec<u8>>,
}

impl Stored {
    pub fn is_for(&self, key: &KeyPair) -> bool {
        identity::certified_key(self.pem.as_bytes(), key.serialize_pem().as_bytes()).is_ok()
    }

    pub fn has_key_of(&self, other: &Self) -> bool {
        self.revoking_serials.iter().any(|serial| other.revoking_serials.contains(serial))
    }

    pub fn is_expired(&self) -> bool {
        end_of(&self.fields) < SystemTime::now()
    }
}

/// A folder that no other command changes meanwhile.
pub struct LockedFolder {
    pub files: CertsDir,
    lock: File,
}

impl LockedFolder {
    /// As [`Self::open`], and makes the folder if it is missing.
    pub fn create(files: CertsDir) -> Result<Self, Failure> {
        let made = DirBuilder::new().recursive(true).mode(FOLDER_MODE).create(files.path());
        made.map_err(|error| file_failure(files.path(), &error))?;
        Self::open(files)
    }

    pub fn open(files: CertsDir) -> Result<Self, Failure> {
        let failed = |error: io::Error| file_failure(files.path(), &error);
        let lock = File::open(files.path()).map_err(failed)?;
        if lock.metadata().map_err(failed)?.permissions().mode() & WRITABLE_BY_OTHERS != 0 {
            let path = files.path().display();
            let text = format!("every user may write to {path}, and so put an authority of their own there");
            let remedy = "Check that its files are yours, and run `chmod o-w` on it. Or name a new directory.";
            return Err(Failure::new(EXIT_ERROR, text).with_detail(remedy));
        }
        flock(&lock, FlockOperation::LockExclusive).map_err(|error| failed(error.into()))?;
        match fs::remove_file(files.path().join(UNFINISHED)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed(error)),
            _ => Ok(Self { files, lock }),
        }
    }

    /// The key in this file, which is made if there is none.
    pub fn key_or_new(&self, path: &Path) -> Result<KeyPair, Failure> {
        if let Some(key) = read_key(path)? {
            return Ok(key);
        }
        if path.is_symlink() {
            return Err(to_failure(&format!(
                "{} is a link to a missing file: restore that, or delete the link",
                path.display()
            )));
        }
        let key = new_key()?;
        self.write_key(path, &key)?;
        Ok(key)
    }

    pub fn write_key(&self, path: &Path, key: &KeyPair) -> Result<(), Failure> {
        self.write(path, key.serialize_pem().as_bytes(), KEY_MODE)?;
        report("wrote", path)
    }

    /// Writes certificates, or a revocation list.
    pub fn write_certificates(&self, path: &Path, content: impl AsRef<[u8]>) -> Result<(), Failure> {
        self.write(path, content.as_ref(), CERTIFICATE_MODE)?;
        report("wrote", path)
    }

    /// Writes a file that only these commands read. It is not reported, because nobody needs a copy.
    pub fn write_record(&self, path: &Path, pem: &str) -> Result<(), Failure> {
        self.write(path, pem.as_bytes(), CERTIFICATE_MODE)
    }

    pub fn rename(&self, from: &Path, to: &Path) -> Result<(), Failure> {
        fs::rename(from, to).and_then(|()| self.lock.sync_all()).map_err(|error| file_failure(to, &error))
    }

    fn write(&self, path: &Path, content: &[u8], mode: u32) -> Result<(), Failure> {
        let unfinished = self.files.path().join(UNFINISHED);
        let write = || {
            let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(&unfinished)?;
            // Despite the umask: a member may run as another user.
            file.set_permissions(Permissions::from_mode(mode))?;
            file.write_all(content)?;
            file.sync_all()
        };
        write().map_err(|error| file_failure(path, &error))?;
        self.rename(&unfinished, path)
    }
}

pub fn holders(files: &CertsDir) -> Result<Vec<Holder>, Failure> {
    files.holders().map_err(|error| file_failure(files.path(), &error))
}

pub fn certificate_of(files: &CertsDir, holder: &Holder) -> Result<Stored, Failure> {
    let path = files.certificate(holder);
    let chain = read_certificates(&path)?.ok_or_else(|| to_failure(&format!("{} is missing", path.display())));
    Ok(chain?.remove(0))
}

/// `None` if the file is missing, otherwise at least one.
pub fn read_certificates(path: &Path) -> Result<Option<Vec<Stored>>, Failure> {
    let Some(content) = read(path)? else { return Ok(None) };
    let stored = |der: Vec<u8>| {
        let pem = certificate_pem(&der);
        Ok(Stored { fields: CertificateFields::parse(&der)?, pem, revoking_serials: serials_that_revoke(&der)? })
    };
    let certificates = identity::chain(&content).and_then(|chain| chain.into_iter().map(stored).collect());
    certificates.map(Some).map_err(|error| damaged(path, &error.to_string()))
}

/// `None` if the file is missing.
pub fn read_key(path: &Path) -> Result<Option<KeyPair>, Failure> {
    let Some(content) = read(path)? else { return Ok(None) };
    let key = KeyPair::from_pem(&String::from_utf8_lossy(&content));
    key.map(Some).map_err(|_| damaged(path, "holds no usable private key in PEM format"))
}

pub fn report(action: &str, path: &Path) -> Result<(), Failure> {
    print_bytes(format!("{action} {}\n", path.display()).as_bytes())
}

pub fn file_failure(path: &Path, error: &io::Error) -> Failure {
    Failure::new(EXIT_ERROR, format!("{}: {}", path.display(), golang::io_error_text(error)))
}

fn damaged(path: &Path, reason: &str) -> Failure {
    Failure::new(EXIT_ERROR, format!("{}: {reason}", path.display()))
        .with_detail("Restore the file, or delete it and run `kvorumutl certs create`.")
}

/// `None` if the file is missing.
pub fn read(path: &Path) -> Result<Option<Vec<u8>>, Failure> {
    match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        content => content.map(Some).map_err(|error| file_failure(path, &error)),
    }
}
