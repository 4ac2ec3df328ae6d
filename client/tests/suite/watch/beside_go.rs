//! A seeded workload, watched with every option by this client and by clientv3 (`tests/clients/go/cmd/watches`). Both
//! must get the same events, field by field, although our consumers are slow and our connection breaks.
//! `KVORUM_WATCH_SEED` selects another seed.

use std::io::{BufReader, Read as _, Write as _};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

use futures_util::future::try_join_all;
use kvorum_base::random::Random;
use kvorum_client::{Client, Delete, Event, EventExt, Header, LeaseId, Put, Watch};
use kvorum_testkit::tools;
use prost::Message as _;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::world::{ALL_SERVERS, World, run_on};

const NAMESPACE: &str = "app/";
const KEYS: u64 = 60;
const BURSTS: u64 = 10;
const TRANSACTIONS_PER_BURST: usize = 16;

/// Each range is watched with each set of options.
const RANGES: [(&str, &str); 4] = [("07", ""), ("1", "prefix"), ("05", "to=55"), ("10", "from-key")];
const OPTIONS: [&str; 6] =
    ["", "previous", "previous progress", "no-puts", "no-puts previous", "no-deletes previous progress"];

#[test]
#[ignore = "needs Go and etcd"]
fn watches_get_the_same_events_as_those_of_go() {
    let Some(program) = &tools::or_skip(tools::go_program("watches")) else { return };
    let seed = tools::number("KVORUM_WATCH_SEED").unwrap_or(1);
    println!("seed {seed}");
    run_on(ALL_SERVERS, &[], |world| compare(world, program, Random::new(seed)));
}

async fn compare(world: World, program: &Path, mut random: Random) {
    let writer = Client::connect_with(crate::restorable::config(&world.direct_url())).await.unwrap();
    let writer = writer.in_namespace(NAMESPACE);
    let mut go = Go::start(program, &world.direct_url());
    let mut plans: Vec<Plan> =
        RANGES.iter().flat_map(|range| OPTIONS.map(|options| Plan::new(*range, options))).collect();
    plans.iter_mut().for_each(|plan| plan.begins_at_burst = random.below(BURSTS / 2));
    plans.sort_by_key(|plan| plan.begins_at_burst);

    let (is_written, _) = watch::channel(false);
    let mut consumers = Vec::new();
    let mut revision = 1;
    for burst in 0..BURSTS {
        for plan in plans.iter().filter(|plan| plan.begins_at_burst == burst) {
            let start = if random.chance(500) { 0 } else { random.between(1, revision + 2) };
            let watch = plan.watch(&world.client, &mut go, start, random.chance(500)).await;
            consumers.push(consume(watch, random.below(3), is_written.subscribe()));
        }
        revision = write_burst(&writer, &mut random).await;
        match random.below(4) {
            0 => world.proxy.cut_once(),
            1 => world.client.watcher().request_progress(),
            _ => {}
        }
    }

    // Every watch gets one of these two revisions last.
    let last_put = writer.txn().then(Vec::from_iter((0..KEYS).map(|number| Put::new(key(number), "last")))).await;
    let last_put = last_put.unwrap().revision();
    writer.delete("").prefix().await.unwrap();
    is_written.send_replace(true);

    for (number, (plan, consumer)) in plans.iter().zip(consumers).enumerate() {
        let last = last_put + i64::from(!plan.options.contains("no-deletes"));
        let (mut watch, mut events) = consumer.await.unwrap();
        while events.last().is_none_or(|event| event.revision() < last) {
            events.extend(watch.next().await.unwrap().unwrap().events);
        }

        let expected = go.call(&format!("read {number} {last}"));
        let difference = events.iter().zip(&expected).position(|(ours, theirs)| ours != theirs);
        let difference = difference.map(|place| (&events[place], &expected[place]));
        assert!(difference.is_none(), "{:?}, {plan:?}: {:.2000}", world.kind, format!("{difference:?}"));
        assert_eq!(events.len(), expected.len(), "{:?}, {plan:?}", world.kind);
    }
}

/// A watch that both clients create.
#[derive(Debug)]
struct Plan {
    key: &'static str,
    /// The words that the Go program understands.
    options: String,
    begins_at_burst: u64,
}

impl Plan {
    fn new((key, range): (&'static str, &str), options: &str) -> Self {
        Self { key, options: format!("{range} {options}"), begins_at_burst: 0 }
    }

    /// Creates the watch in both clients. Without a namespace, the keys get its prefix.
    async fn watch(&self, client: &Client, go: &mut Go, start: u64, has_namespace: bool) -> Watch {
        let (client, namespace, prefix) = if has_namespace {
            (client.in_namespace(NAMESPACE), NAMESPACE, "")
        } else {
            (client.clone(), "-", NAMESPACE)
        };
        let key = format!("{prefix}{}", self.key);
        let options = self.options.replace("to=", &format!("to={prefix}"));
        go.call(&format!("watch {namespace} {key} {start} {options}"));

        let request = client.watch(key).from_revision(start.cast_signed());
        let request = options.split_whitespace().fold(request, |request, option| match option {
            "prefix" => request.prefix(),
            "from-key" => request.from_key(),
            "previous" => request.with_previous(),
            "progress" => request.with_progress(),
            "no-puts" => request.without_puts(),
            "no-deletes" => request.without_deletes(),
            _ => request.to(option.strip_prefix("to=").unwrap()),
        });
        request.await.unwrap()
    }
}

/// Reads events until all is written: at once (`slowness` 0), with pauses (1), or not at all (2).
fn consume(mut watch: Watch, slowness: u64, mut is_written: watch::Receiver<bool>) -> JoinHandle<(Watch, Vec<Event>)> {
    tokio::spawn(async move {
        let mut events = Vec::new();
        let read = async {
            loop {
                let batch = watch.next().await.unwrap().unwrap().events;
                let work = Duration::from_millis(slowness * batch.len() as u64);
                events.extend(batch);
                tokio::time::sleep(work).await;
            }
        };
        tokio::select! {
            _ = is_written.wait_for(|is_written| *is_written) => {}
            () = read, if slowness < 2 => {}
        }
        (watch, events)
    })
}

fn key(number: u64) -> String {
    format!("{number:02}")
}

/// Writes concurrently, so that answers queue up in the server. Returns the revision afterwards.
async fn write_burst(writer: &Client, random: &mut Random) -> u64 {
    let lease = writer.lease().grant(600).await.unwrap().id;
    let mut transactions = Vec::new();
    for _ in 0..TRANSACTIONS_PER_BURST {
        let mut puts = Vec::new();
        let mut deletes = Vec::new();
        for key in (0..KEYS).map(key) {
            let bytes = if random.chance(2) { 100_000 } else { random.below(200) };
            let put = Put::new(key.clone(), vec![random.number() as u8; bytes as usize]);
            match random.below(10) {
                0..5 => puts.push(put),
                5 => puts.push(put.with_lease(LeaseId(lease))),
                6 => deletes.push(Delete::new(key)),
                _ => {}
            }
        }
        transactions.push(writer.txn().then(puts).then(deletes).into_future());
    }

    try_join_all(transactions).await.unwrap();
    writer.lease().revoke(lease).await.unwrap().revision().cast_unsigned()
}

struct Go {
    child: Child,
    output: BufReader<ChildStdout>,
}

impl Go {
    fn start(program: &Path, url: &str) -> Self {
        let mut child = Command::new(program).arg(url).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        Self { output: BufReader::new(child.stdout.take().unwrap()), child }
    }

    /// Sends a command, and returns the events of its answer.
    fn call(&mut self, command: &str) -> Vec<Event> {
        writeln!(self.child.stdin.as_mut().unwrap(), "{command}").unwrap();
        let next_event = || {
            let mut length = [0; 4];
            self.output.read_exact(&mut length).expect("the program runs");
            let mut message = vec![0; u32::from_be_bytes(length) as usize];
            self.output.read_exact(&mut message).unwrap();
            (!message.is_empty()).then(|| Event::decode(&message[..]).unwrap())
        };
        std::iter::from_fn(next_event).collect()
    }
}

impl Drop for Go {
    fn drop(&mut self) {
        drop((self.child.kill(), self.child.wait()));
    }
}
