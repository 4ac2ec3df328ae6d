//! `--password-file`, which is read as the server reads `--root-password-file`.
//!
//! Kvorum 0.2.0 took a byte order mark at the start of such a file for a part of the password, and nobody can type that
//! password. So the mark is kept for a cluster that accepts the password only with it.

use std::time::Duration;

use kvorum_base::golang;
use kvorum_base::secret_files::{self, BYTE_ORDER_MARK};
use kvorum_client::{Client, Config, EtcdError};

use crate::command::Failure;
use crate::runtime::block_on;

pub struct PasswordFile {
    pub password: String,
    has_mark: bool,
}

impl PasswordFile {
    /// # Errors
    /// When the file cannot be read, or is empty.
    pub fn read(path: &str) -> Result<Self, Failure> {
        let refusal = |reason: &str| Failure::usage(format!("--password-file {path}: {reason}"));
        let text = std::fs::read_to_string(path).map_err(|error| refusal(&golang::io_error_text(&error)))?;
        match secret_files::password(&text) {
            "" => Err(refusal("the file has no password")),
            password => Ok(Self { password: password.to_owned(), has_mark: text.starts_with(BYTE_ORDER_MARK) }),
        }
    }

    /// The password with the file's byte order mark, if the cluster refuses `user` without it and accepts the user with
    /// it. Contacts the cluster only if the file has the mark.
    pub fn needed_with_mark(
        &self,
        user: &str,
        config: impl Fn() -> Result<Config, Failure>,
        timeout: Duration,
    ) -> Option<String> {
        if !self.has_mark {
            return None;
        }
        let config = config().ok()?;
        let log_in = async |password: &str| {
            Client::lazy(config.clone().user(user, password))?.connection().with_timeout(timeout).log_in().await
        };
        let marked = format!("{BYTE_ORDER_MARK}{}", self.password);
        let is_needed = block_on(async {
            let is_refused = log_in(&self.password).await.is_err_and(|error| error.is(EtcdError::AuthFailed));
            Ok(is_refused && log_in(&marked).await.is_ok())
        });
        is_needed.ok()?.then(|| {
            eprintln!(
                "Warning: this user's password begins with the byte order mark of --password-file, so it cannot be \
                 typed. Set it again with `kvorumctl user passwd`."
            );
            marked
        })
    }
}
