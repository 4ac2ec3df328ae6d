//! Starts a member. `phases` has the steps, and `docs/reference/start.md` the rules.
//!
//! 1. Bind the client, peer and metrics ports. Client connections wait until step 8.
//! 2. Run the state machine of `kvorum_start` (`decision`). It reads the data directory (`stored_data`), and asks the
//!    other members and the archive if the files cannot show whether it is safe to start (`inquiry`).
//! 3. That machine decides whether to restart, found a cluster, join one, repair the member, wait, or refuse to start.
//!    The decision is called the *verdict*. A refused start changes no data.
//! 4. Open or create the database and the write-ahead log, and rebuild the store and raft from them (`recovery`).
//!    With the feature gate `InitialCorruptCheck`, a restarting member then compares its database with the others'.
//! 5. Apply the committed entries of the log, and connect to the other members. The only voter of a cluster elects
//!    itself, and publishes its name and client URLs through the log.
//! 6. Start the member's threads (`running`).
//! 7. Wait until the member has caught up with the cluster (`kvorum_member::housekeeping`). If the member list already
//!    has its name and client URLs, as after most restarts, a linearizable read shows that. Otherwise the member
//!    publishes them through the log, and waits until that entry is applied.
//! 8. Serve clients, once a second verdict has found that no other member contradicts this member's data
//!    (`kvorum_member::recovery::misplaced_data`). If the second verdict finds that the data are wrong, the member
//!    stops.
//!
//! The verdict exists because files and flags can mislead. With kubeadm, the flags of the first member keep saying
//! "found a cluster of one" after two more members have joined. If that member loses its disk, its next start looks
//! like a first start, and it would serve an empty store. Only the other two members, which keep connecting to its peer
//! port, and the archive can show that the cluster exists.

mod archive;
mod assembly;
mod blocking;
#[doc(hidden)]
pub mod check;
mod client_port;
mod decision;
mod discovery_service;
mod error;
mod etcd_data;
mod folders;
mod inquiry;
#[doc(hidden)]
pub mod last_error;
mod memory_lock;
mod outlook;
mod phases;
mod ports;
#[doc(hidden)]
pub mod progress;
#[doc(hidden)]
pub mod recovery;
mod revisions;
mod running;
mod single_voter;
mod srv_records;
mod startup_listener;
mod stored_data;
mod stored_versions;
mod take_over;
mod warnings;

use kvorum_cluster::verdict::Exposure;
use kvorum_config::{Config, Misconfiguration};
use kvorum_disk::RealFileSystem;
use kvorum_disk::wal::Wal;

use crate::start::progress::StartProgress;

pub use error::StartError;
pub use running::Running;

/// Starts a member and returns once it serves clients. The configuration must be valid. A member of a larger cluster
/// only serves once a majority of the members is running, and in a new cluster all of them; this waits for as long as
/// that takes.
pub fn start(config: &crate::config::Config) -> Result<Running, StartError> {
    let running = check_and_launch(config.grouped())?;
    running.wait_until_ready()?;
    Ok(running)
}

/// Starts a member without waiting for a leader. [`Running::wait_until_ready`] waits until the member serves clients.
///
/// A founder of a new cluster waits here until the other founders run, unless its peer URLs are on loopback. So one
/// thread can begin all members of a test cluster. Give `--wait-for-founders` to make such a member wait too.
pub fn begin(config: &crate::config::Config) -> Result<Running, StartError> {
    let mut config = config.grouped();
    config.cluster.wait_for_founders &=
        config.cluster.awaits_admission || config.verdict_flags().exposure == Exposure::Network;
    check_and_launch(config)
}

fn check_and_launch(config: Config) -> Result<Running, StartError> {
    let config = config.with_absolute_folders();
    for misconfiguration in config.misconfigurations().iter().map(Misconfiguration::to_message) {
        tracing::warn!(for_why = false, hint = misconfiguration.remedy, "{}", misconfiguration.problem);
    }
    launch(&config)
}

/// Starts a member without waiting for a leader. Unlike [`begin`], takes the server's internal form of the
/// configuration.
///
/// Blocks while the data are read, and while the member waits for other members before it founds or joins a cluster.
/// Returns when all threads run; the member may not serve clients yet.
#[doc(hidden)]
pub fn launch(config: &Config) -> Result<Running, StartError> {
    launch_observed(config, &StartProgress::default())
}

/// Like [`launch`], but shows in `progress` what the start does or waits for.
#[doc(hidden)]
pub fn launch_observed(config: &Config, progress: &StartProgress) -> Result<Running, StartError> {
    let checked = phases::check(config)?;
    let listening = checked.listen(progress)?;
    let recovered = listening.recover()?;
    let connected = recovered.connect()?;
    connected.run()
}

/// Whether the member has no write-ahead log yet. A restored member has a log, so its start is no first start.
#[doc(hidden)]
pub fn is_first_start(config: &Config) -> Result<bool, StartError> {
    let log_exists = Wal::exists(&RealFileSystem, &config.effective_wal_dir());
    log_exists.map(|exists| !exists).map_err(|error| StartError::new("write-ahead log", error))
}

fn clamp(value: u64) -> usize {
    usize::try_from(value).unwrap_or(usize::MAX)
}
