//! Runs a member inside a program or a test, on a free port, with its data in a given folder.
//!
//! ```no_run
//! let member = kvorum_server::embed::start("data")?;
//! println!("kvorumctl --endpoints {} put greeting hello", member.client_url());
//! # Ok::<(), kvorum_server::embed::StartError>(())
//! ```
//!
//! Settings are the fields of [`config`](fn@config), or etcd's flags, which `kvorum --help` explains:
//!
//! ```no_run
//! let flags = ["--listen-client-urls=http://localhost:2379", "--quota-backend-bytes=8589934592"];
//! let member = kvorum_server::embed::start_with_flags("data", &flags)?;
//! # Ok::<(), kvorum_server::embed::StartError>(())
//! ```
//!
//! A member logs through [`tracing`], to the subscriber of the program. The flags of the log have no effect here, and
//! no `ETCD_*` variables are read.
//!
//! The default features `archive-cloud` and `archive-encryption` let `--archive` write to buckets and encrypt. With
//! `default-features = false`, their libraries are not built.

use std::path::Path;

use crate::config::{self, Command, Config, Failure};
use crate::start;
use kvorum_base::urls::Url;

#[doc(inline)]
pub use crate::start::{Running as Member, StartError};

const ANY_PORT: &str = "http://127.0.0.1:0";

/// Starts a cluster of one member with etcd's defaults, with its data in `data_dir` and on a free port of 127.0.0.1.
/// Returns once it serves clients.
pub fn start(data_dir: impl AsRef<Path>) -> Result<Member, StartError> {
    start::start(&config(data_dir.as_ref()))
}

/// Like [`start`](fn@start), with flags of etcd. A member of a larger cluster only serves once a majority of the
/// members is running; this waits for as long as that takes.
pub fn start_with_flags(data_dir: impl AsRef<Path>, flags: &[impl AsRef<str>]) -> Result<Member, StartError> {
    let mut arguments = vec![
        format!("--data-dir={}", data_dir.as_ref().display()),
        format!("--listen-client-urls={ANY_PORT}"),
        format!("--advertise-client-urls={ANY_PORT}"),
        format!("--listen-peer-urls={ANY_PORT}"),
    ];
    // If a flag is given twice, the last one counts.
    arguments.extend(flags.iter().map(|flag| flag.as_ref().to_owned()));
    match config::parse(&arguments, &[]) {
        Ok(Command::Serve { config, notices }) => {
            // The start logs the misconfigurations.
            for notice in notices.iter().filter(|notice| !notice.is_misconfiguration()) {
                tracing::info!(fields = ?notice.fields, "{}", notice.message);
            }
            start::start(&config)
        }
        Ok(Command::Version | Command::Help) => Err(StartError::of("--version and --help start no member")),
        Err(Failure::Usage { message } | Failure::Refused { message, .. } | Failure::Fatal { message, .. }) => {
            Err(StartError::of(message))
        }
    }
}

/// The configuration that [`start`](fn@start) uses, to be changed and passed to [`start::start`].
pub fn config(data_dir: &Path) -> Config {
    let any_port = Url::parse(ANY_PORT).expect("a valid URL");
    let mut config = kvorum_config::Config::default();
    config.files.data_dir = data_dir.to_owned();
    config.listen.listen_client_urls = vec![any_port.clone()];
    config.listen.advertise_client_urls = vec![any_port.clone()];
    config.listen.listen_peer_urls = vec![any_port];
    config.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_are_used_and_checked() {
        let folder = kvorum_testkit::Folder::new();
        let start = |flag: &str| start_with_flags(folder.join("data"), &[flag]);
        let refused = start("--heartbeat-interval=0").err().map(|error| error.to_string());
        assert_eq!(refused.as_deref(), Some("--heartbeat-interval must be >0 (set to 0ms)"));
        let member = start("--name=embedded").unwrap_or_else(|error| panic!("{error}"));
        assert!(member.client_url().starts_with("http://127.0.0.1:") && !member.client_url().ends_with(":0"));
        assert_eq!(
            member.core().reader.members().members.values().map(|member| &*member.name).collect::<Vec<_>>(),
            ["embedded"]
        );
        assert_eq!(member.failure(), None);
    }
}
