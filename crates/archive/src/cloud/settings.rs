//! What the three cloud providers share: reading environment variables and files, and setting up the transport.

use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use kvorum_net::trust::Trusted;
use object_store::{BackoffConfig, RetryConfig};

use super::address::{self, Address};
use super::dial::Dial;
use super::error::{InvalidSetting, OpenError};
use super::transport::Transport;
use crate::access::Access;

/// The size limit of a file with credentials or certificates.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// A few quick retries, which hide a closed connection or a single error of the object store. Handling a longer outage
/// is up to the caller.
pub const RETRY: RetryConfig = RetryConfig {
    backoff: BackoffConfig { init_backoff: Duration::from_millis(50), max_backoff: Duration::from_secs(1), base: 3.0 },
    max_retries: 3,
    retry_timeout: Duration::from_secs(30),
};

/// The address of the instance metadata service, which is the same at all three providers.
pub const METADATA_SERVICE: &str = "http://169.254.169.254";

pub struct Settings<'a> {
    pub address: &'a Address,
    pub access: &'a Access,
    pub dial: Arc<dyn Dial>,
}

impl Settings<'_> {
    /// Returns an environment variable without surrounding white space, because a Kubernetes secret often ends with a
    /// line break. An empty variable counts as unset.
    pub fn variable(&self, name: &str) -> Option<&str> {
        self.access.variables.get(name).map(|value| value.trim()).filter(|value| !value.is_empty())
    }

    /// Returns the value of the first variable in `names` that is set. Fails if `check` rejects that value.
    pub fn checked(
        &self,
        names: &[&str],
        check: fn(&str, &str) -> Result<String, InvalidSetting>,
    ) -> Result<Option<String>, InvalidSetting> {
        names.iter().find_map(|name| Some(check(name, self.variable(name)?))).transpose()
    }

    /// Returns the URL's option `endpoint` or, without that option, the first variable in `names` that is set.
    pub fn endpoint(&self, names: &[&str]) -> Result<Option<String>, InvalidSetting> {
        self.address.endpoint.clone().map_or_else(|| self.checked(names, address::endpoint), |url| Ok(Some(url)))
    }

    /// Returns the path and content of the file that `variable` names. If the variable is unset, reads the path `usual`
    /// below the home folder instead, and returns `None` if that file does not exist.
    pub fn file(&self, variable: &'static str, usual: &str) -> Result<Option<(PathBuf, String)>, OpenError> {
        if let Some(path) = self.variable(variable) {
            let text = read(Path::new(path)).map_err(|error| OpenError::NamedFile { variable, error })?;
            return Ok(Some((path.into(), text)));
        }
        let path = self.variable("HOME").map(|home| Path::new(home).join(usual)).filter(|path| path.exists());
        let Some(path) = path else { return Ok(None) };
        let text = read(&path).map_err(|error| OpenError::UsualFile { path: path.clone(), error })?;
        Ok(Some((path, text)))
    }

    /// Fails unless the user has allowed instance credentials. `others` tells the user how else to give credentials.
    pub fn require_instance_credentials(&self, provider: &'static str, others: &str) -> Result<(), OpenError> {
        if self.access.instance_credentials {
            return Ok(());
        }
        Err(OpenError::NoCredentials { provider, others: others.to_owned() })
    }

    /// Builds a transport that can reach only the object store and the `issuers` of its credentials.
    pub fn transport(
        &self,
        store: &str,
        issuers: &[String],
        ca_variable: Option<&str>,
    ) -> Result<Transport, OpenError> {
        let bundle = ca_variable.and_then(|name| self.variable(name)).map(Path::new);
        let of_store = self.address.ca_file.as_deref().or(bundle).map(authorities).transpose()?;
        let of_issuers = bundle.filter(|_| !issuers.is_empty()).map(authorities).transpose()?;
        Transport::new((store, of_store), (issuers, of_issuers), self.dial.clone())
    }
}

fn authorities(path: &Path) -> Result<Trusted, OpenError> {
    let trusted = read(path).and_then(|pem| Trusted::from_pem(pem.as_bytes()).map_err(io::Error::other));
    trusted.map_err(|error| OpenError::CaFile { path: path.to_owned(), error })
}

/// Checks that a credential has only visible ASCII characters, so that it can be sent in a header.
pub fn secret(what: &str, text: &str) -> Result<String, InvalidSetting> {
    if text.chars().all(|c| c.is_ascii_graphic()) {
        return Ok(text.to_owned());
    }
    Err(InvalidSetting::Secret(what.to_owned()))
}

fn read(path: &Path) -> io::Result<String> {
    let mut content = Vec::new();
    std::fs::File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut content))?;
    if content.len() as u64 > FILE_BYTES_MAX {
        return Err(io::Error::other("it is too long"));
    }
    Ok(kvorum_base::secret_files::without_mark(&String::from_utf8_lossy(&content)).to_owned())
}
