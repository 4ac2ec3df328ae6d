//! `make-mirror`: copies keys to another cluster, and then every later change, until an error occurs.
//!
//! Changes are written without conditions and in the order of the source, so only a write that was certainly not
//! executed is retried: the first copy of any other could still arrive, and undo later changes.
//! Any other error ends the command, which then prints the revision to continue from.

use std::time::{Duration, Instant};

use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use kvorum_client::recipes::mirror::Mirror;
use kvorum_client::{Client, Delete, Error, ErrorKind, Event, EventType, Op, Put};
use tokio::sync::watch;

use super::global::{self, Settings, TlsFiles};
use super::output::print_bytes;
use super::session::{self, Session, error_text};
use crate::command::{Action, Command, EXIT_BAD_ARGUMENTS, EXIT_ERROR, Failure, Flag, Parsed};

/// How often the number of copied keys is printed.
const COUNT_INTERVAL: Duration = Duration::from_secs(30);

/// Concurrent puts during the first copy. Their order does not matter, because each key is written once.
const BASE_PUTS_MAX: usize = 64;

/// How long to retry while the destination is unreachable, and how often.
const RETRY_TIME_MAX: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

const PREFIX: Flag = Flag::text("prefix", "copy only keys that begin with this");
const REV: Flag = Flag::number("rev", "skip the first copy, and apply all changes from this revision on");
const MAX_TXN_OPS: Flag = Flag::count("max-txn-ops", "write at most this many changes in one transaction").or("128");
const DEST_PREFIX: Flag = Flag::text("dest-prefix", "replace --prefix with this in the destination's keys");
const NO_DEST_PREFIX: Flag = Flag::switch("no-dest-prefix", "remove --prefix from the destination's keys");
const DEST_CERT: Flag = Flag::text("dest-cert", "client certificate file for the destination (PEM)");
const DEST_KEY: Flag = Flag::text("dest-key", "private key file for --dest-cert (PEM)");
const DEST_CACERT: Flag =
    Flag::text("dest-cacert", "file of the authorities that sign the destination's certificates (PEM)");
const DEST_INSECURE_TRANSPORT: Flag = Flag::switch(
    "dest-insecure-transport",
    "connect without TLS unless https://, --dest-cacert or --dest-cert ask for it",
)
.or("true");
const DEST_USER: Flag =
    Flag::text("dest-user", "user at the destination, name[:password]; asks for a missing password");
const DEST_PASSWORD: Flag = Flag::text("dest-password", "password of --dest-user");

pub const COMMAND: Command = Command {
    name: "make-mirror",
    operands: "[options] <destination>",
    about: "Copy keys, and all later changes, to another cluster",
    long: "Copy keys to another cluster, and all later changes until interrupted. Leases, users and revisions are not \
        copied.\nPrints the number of copied keys every 30 seconds. <destination> is an endpoint of the other cluster.",
    examples: &[
        ("Copy everything", "kvorumctl make-mirror other-host:2379"),
        ("Copy /app/ to /copy/", "kvorumctl make-mirror --prefix=/app/ --dest-prefix=/copy/ other-host:2379"),
        ("Continue from a revision", "kvorumctl make-mirror --rev=1200 other-host:2379"),
    ],
    flags: &[
        PREFIX,
        REV,
        MAX_TXN_OPS,
        DEST_PREFIX,
        NO_DEST_PREFIX,
        DEST_CERT,
        DEST_KEY,
        DEST_CACERT,
        DEST_INSECURE_TRANSPORT,
        DEST_USER,
        DEST_PASSWORD,
    ],
    action: Action::Perform(run),
};

fn run(parsed: &Parsed) -> Result<(), Failure> {
    let [destination] = &parsed.operands[..] else {
        return Err(Failure::usage("make-mirror takes one destination argument"));
    };
    let prompt = "Destination Password: ";
    let credentials = global::credentials(parsed.value(&DEST_USER), parsed.value(&DEST_PASSWORD), "", prompt)?;
    let tls = TlsFiles {
        certificate: parsed.value(&DEST_CERT).to_owned(),
        key: parsed.value(&DEST_KEY).to_owned(),
        authorities: parsed.value(&DEST_CACERT).to_owned(),
        always: !parsed.is_set(&DEST_INSECURE_TRANSPORT),
        server_name: String::new(),
        skip_verify: false,
    };
    let settings = Settings::read(parsed)?;
    let config = settings.config_of(&[destination.to_string()], &credentials, &tls)?;
    session::run(parsed, async |Session { client, settings, .. }| {
        let destination = Client::lazy(config).map_err(|error| session::failure(EXIT_BAD_ARGUMENTS, &error))?;
        if matches!(credentials, global::Credentials::Password { .. }) {
            session::log_in(&destination, settings.dial_timeout).await?;
        }
        let copier = Copier::new(parsed, destination)?;
        copier.run(&client, parsed.number(&REV)).await
    })
}

struct Copier {
    destination: Client,
    prefix: Vec<u8>,
    destination_prefix: Vec<u8>,
    operations_max: usize,
    count: watch::Sender<u64>,
}

impl Copier {
    fn new(parsed: &Parsed, destination: Client) -> Result<Self, Failure> {
        let prefix = parsed.value(&PREFIX);
        let destination_prefix = parsed.value(&DEST_PREFIX);
        let removes_prefix = parsed.is_set(&NO_DEST_PREFIX);
        if removes_prefix && !destination_prefix.is_empty() {
            let text = "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one";
            return Err(Failure::usage(text));
        }
        let destination_prefix =
            if removes_prefix || !destination_prefix.is_empty() { destination_prefix } else { prefix };
        Ok(Self {
            destination,
            prefix: prefix.as_bytes().to_vec(),
            destination_prefix: destination_prefix.as_bytes().to_vec(),
            operations_max: usize::try_from(parsed.count(&MAX_TXN_OPS)).unwrap_or(usize::MAX).max(1),
            count: watch::Sender::new(0),
        })
    }

    /// Copies until an error occurs. Meanwhile, prints the number of copied keys every [`COUNT_INTERVAL`].
    async fn run(&self, source: &Client, revision: i64) -> Result<(), Failure> {
        let print_counts = async {
            let mut ticks = tokio::time::interval(COUNT_INTERVAL);
            ticks.tick().await;
            loop {
                ticks.tick().await;
                let count = *self.count.borrow();
                print_bytes(format!("{count}\n").as_bytes())?;
            }
        };
        tokio::select! {
            outcome = self.copy(source, revision) => outcome,
            outcome = print_counts => outcome,
        }
    }

    async fn copy(&self, source: &Client, revision: i64) -> Result<(), Failure> {
        let mut mirror = if revision > 1 {
            Mirror::at_revision(source, self.prefix.clone(), revision - 1)
        } else {
            let mirror = Mirror::begin(source, self.prefix.clone()).await?;
            self.copy_base(&mirror).await?;
            mirror
        };
        let mut copied = mirror.revision();
        let outcome = self.copy_updates(&mut mirror, &mut copied).await;
        outcome.map_err(|error| {
            let text = error_text(&error);
            let next = copied + 1;
            let remedy = if error.kind() == ErrorKind::HistoryChanged {
                "The copy may have changes that the source has lost: delete it, and start again without --rev"
                    .to_owned()
            } else {
                format!("To continue from here: --rev={next}")
            };
            Failure::new(EXIT_ERROR, format!("{text}\n{remedy}"))
        })
    }

    async fn copy_base(&self, mirror: &Mirror) -> Result<(), Error> {
        let mut pages = mirror.base();
        while let Some(page) = pages.next().await {
            let puts = stream::iter(page?.kvs).map(|kv| async move {
                let put = vec![Op::from(Put::new(self.destination_key(&kv.key), kv.value))];
                self.write(put).await
            });
            puts.buffer_unordered(BASE_PUTS_MAX).try_collect::<()>().await?;
        }
        Ok(())
    }

    /// Writes each revision of the source as one transaction, or several if it has more changes than fit into one.
    /// Sets `copied` to the last revision that was written completely.
    async fn copy_updates(&self, mirror: &mut Mirror, copied: &mut i64) -> Result<(), Error> {
        let mut updates = mirror.updates().await?;
        while let Some(response) = updates.next().await {
            let events = response?.events;
            for revision_events in events.chunk_by(|one, other| revision_of(one) == revision_of(other)) {
                for changes in revision_events.chunks(self.operations_max) {
                    self.write(changes.iter().map(|event| self.operation(event)).collect()).await?;
                }
                *copied = revision_events.first().map_or(*copied, revision_of);
            }
        }
        Ok(())
    }

    fn operation(&self, event: &Event) -> Op {
        let kv = event.kv.clone().unwrap_or_default();
        let key = self.destination_key(&kv.key);
        match event.r#type() {
            EventType::Put => Put::new(key, kv.value).into(),
            EventType::Delete => Delete::new(key).into(),
        }
    }

    fn destination_key(&self, key: &[u8]) -> Vec<u8> {
        let rest = key.strip_prefix(&self.prefix[..]).unwrap_or(key);
        [&self.destination_prefix[..], rest].concat()
    }

    /// Writes one transaction, and retries while the destination is unreachable.
    async fn write(&self, operations: Vec<Op>) -> Result<(), Error> {
        let count = operations.len() as u64;
        let began = Instant::now();
        loop {
            match self.destination.txn().then(operations.clone()).await {
                Ok(_) => break,
                Err(error) if error.is_safe_to_retry() && began.elapsed() < RETRY_TIME_MAX => {
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
                Err(error) => return Err(error),
            }
        }
        self.count.send_modify(|total| *total += count);
        Ok(())
    }
}

fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}
