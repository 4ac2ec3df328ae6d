//! What a member of `kvorum init` or `kvorum join` does besides: it renews its own certificates, admits machines that
//! join, and takes part in a change of the authority. `docs/reference/enrollment.md` describes the protocol.
//!
//! All of that runs on the thread `enrollment`, from before the ports open until the member has stopped. In reading
//! order: the [`messages`], the member's own files (`keeper`), the cluster's records (`member`), the `responses` to
//! others, the member's part in a `change`, and the `rounds` that drive it.

mod change;
mod keeper;
mod member;
pub mod messages;
mod responses;
mod rounds;

use std::thread::JoinHandle;

use futures_util::StreamExt as _;
use kvorum_authority::records::Records;
use kvorum_config::Config;
use kvorum_net::tls::Accepted;
use tokio::sync::{mpsc, oneshot};

use keeper::{Keeper, OwnFiles};
pub(crate) use member::Member;
pub(crate) use rounds::Handover;

/// Connections that are served at once, and as many that wait. Anybody who reaches the peer port can open them.
const CONNECTIONS_MAX: usize = 64;

/// The thread `enrollment`. It ends when this value is dropped.
pub(crate) struct Enrollment {
    /// Takes the enrollment connections of the peer port.
    pub connections: mpsc::Sender<Accepted>,
    /// Takes the member. The thread opens the client ports once they trust exactly what the cluster has recorded.
    pub handover: mpsc::UnboundedSender<Handover>,
    files: OwnFiles,
    thread: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl Enrollment {
    /// Renews the member's certificates, and starts the thread. `None` if `--certs-dir` has no keyring.
    pub fn begin(config: &Config) -> anyhow::Result<Option<Self>> {
        let Some(files) = OwnFiles::of(config) else { return Ok(None) };
        let Some(keyring) = files.folder.keyring()? else { return Ok(None) };
        // The ports need these files. The member completes them before it serves clients.
        if !files.folder.0.authorities().exists() || !files.folder.0.trusted_clients().exists() {
            files.folder.write_trust(&keyring, &Records::default())?;
        }
        let keeper = Keeper::new(files.clone(), keyring, config.listen.peer_tls.clone());
        keeper.renew();

        let (connections, accepted) = mpsc::channel(CONNECTIONS_MAX);
        let (handover, member) = mpsc::unbounded_channel();
        let (stop, stopped) = oneshot::channel();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let thread = std::thread::Builder::new().name("enrollment".to_owned()).spawn(move || {
            runtime.block_on(async {
                tokio::select! {
                    _ = stopped => {}
                    () = keeper.keep_renewing() => {}
                    () = rounds::follow_cluster(&keeper, member) => {}
                    () = serve(&keeper, accepted) => {}
                }
            });
        })?;
        Ok(Some(Self { connections, handover, files, thread: Some((stop, thread)) }))
    }

    /// Ends the thread of a member that was removed, and deletes its copy of the cluster's keys.
    pub fn leave_cluster(self) {
        let folder = self.files.folder.clone();
        drop(self);
        match folder.delete_cluster_keys() {
            Ok(()) => tracing::info!("deleted this member's copy of the authority's key"),
            Err(error) => tracing::warn!(%error, "cannot delete this member's copy of the authority's key"),
        }
    }
}

impl Drop for Enrollment {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.thread.take() {
            drop(stop);
            // A thread that panicked has reported it.
            drop(thread.join());
        }
    }
}

async fn serve(keeper: &Keeper, mut accepted: mpsc::Receiver<Accepted>) {
    let connections = futures_util::stream::poll_fn(|context| accepted.poll_recv(context));
    connections.for_each_concurrent(CONNECTIONS_MAX, |connection| responses::serve(keeper, connection)).await;
}
