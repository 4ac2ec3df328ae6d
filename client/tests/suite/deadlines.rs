//! Every public future: it ends in time if the endpoint accepts connections but never answers, and affects no other
//! call if it is dropped halfway.

use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use kvorum_api::kvorumpb::ExamineRequest;
use kvorum_client::cache::Cache;
use kvorum_client::diagnostics::{ActivityRequest, SlowRequestsRequest, Survey};
use kvorum_client::maintenance::SaveError;
use kvorum_client::naming::{self, Endpoint, Registration};
use kvorum_client::recipes::barrier::{Barrier, DoubleBarrier, Participant};
use kvorum_client::recipes::election::{Election, Leadership};
use kvorum_client::recipes::listing::list_then_watch;
use kvorum_client::recipes::lock::Lock;
use kvorum_client::recipes::mirror::Mirror;
use kvorum_client::recipes::mutex::{Mutex, MutexGuard};
use kvorum_client::recipes::queue::{PriorityQueue, Queue};
use kvorum_client::recipes::recovery::RecoveringSession;
use kvorum_client::recipes::rwlock::RwLock;
use kvorum_client::recipes::session::Session;
use kvorum_client::recipes::stm::{Isolation, transact};
use kvorum_client::response::{AlarmMember, AlarmType};
use kvorum_client::transport::{BoxFuture, open_socket};
use kvorum_client::{
    Client, Config, Connection, Error, ErrorKind, EventExt, Get, Header, LeaseGuard, Permission, Put, Watch,
};
use kvorum_testkit::{Folder, tools};
use tokio::time::{Instant, timeout};

use crate::watch::poll_and_drop;
use crate::world::{LONG, Mode, World, retry_transient, soon, tests_on};

tests_on!(
    crate::world::CURRENT_SERVERS => every_future_ends_when_nothing_answers,
    a_dropped_future_affects_no_other_call
);

/// The timeout of each call.
const SHORT: Duration = Duration::from_millis(700);

/// Extra time for a busy machine. A future that ignores its timeout takes longer, because the client's own is [`LONG`].
const LATE: Duration = Duration::from_secs(LONG.as_secs() / 2);

/// Resources acquired before the calls, some of which release them.
struct Resources<'a> {
    lock: MutexGuard<'a>,
    leaderships: [Leadership<'a>; 2],
    lease: LeaseGuard,
    session: Session,
    participant: Participant<'a>,
    recovering: RecoveringSession,
    cache: Cache,
    registration: Registration,
    survey: Survey,
}

impl<'a> Resources<'a> {
    async fn acquire(client: &Client, session: &'a Session) -> Self {
        let lead = async |name: &str| {
            retry_transient(async || Election::new(client, name).campaign(session, "one").await).await
        };
        Self {
            lock: retry_transient(async || Mutex::new(session, "held").lock().await).await,
            leaderships: [lead("led").await, lead("also led").await],
            lease: retry_transient(async || client.lease().hold(60).await).await,
            session: retry_transient(async || Session::new(client, 60).await).await,
            participant: retry_transient(async || {
                // The participant of an earlier round may not have left yet.
                let name = format!("entered/{}", client.put("round", "").await?.revision());
                DoubleBarrier::new(session, &name, 1).enter().await
            })
            .await,
            recovering: retry_transient(async || RecoveringSession::new(client, 60).await).await,
            cache: retry_transient(async || Cache::of(client, "cached/").await).await,
            registration: retry_transient(async || naming::register(client, "held", Endpoint::new("a:1"), 60).await)
                .await,
            survey: retry_transient(async || survey(client).await).await,
        }
    }
}

/// It is empty with etcd, which gives no reports.
async fn survey(client: &Client) -> Result<Survey, Error> {
    let mut survey = Survey::default();
    let unanswered = survey.ask(vec![("the server".to_owned(), client.diagnostics())]).await;
    let error = unanswered.into_iter().find_map(|endpoint| endpoint.error);
    error.filter(|error| error.kind() != ErrorKind::Unimplemented).map_or(Ok(survey), Err)
}

async fn save_snapshot(client: &Client) -> Result<u64, Error> {
    let folder = Folder::new();
    client.maintenance().save_snapshot(folder.join("snapshot")).await.map_err(|error| match error {
        SaveError::Download(error) => error,
        other => panic!("{other}"),
    })
}

type Calls<'a> = Vec<(&'static str, BoxFuture<'a, Result<(), Error>>)>;

/// Futures, named by the file of their module and their own name.
macro_rules! calls {
    ($($name:literal => $call:expr),* $(,)?) => {
        vec![$(($name, Box::pin(async move { $call.await.map(drop).map_err(Error::from) }) as BoxFuture<'_, _>)),*]
    };
}

/// All public futures, with arguments that do no harm if they reach a server.
fn calls<'a>(
    client: &'a Client,
    session: &'a Session,
    held: Resources<'a>,
    config: &'a Config,
    url: &'a str,
) -> Calls<'a> {
    let Resources { lock, leaderships, lease, session: other, participant, recovering, cache, registration, survey } =
        held;
    let mut all = connection_calls(client, config, url);
    all.extend(key_calls(client));
    all.extend(lease_calls(client, lease));
    all.extend(maintenance_calls(client, url));
    all.extend(diagnostics_calls(client, survey));
    all.extend(cache_and_naming_calls(client, cache, registration));
    all.extend(auth_calls(client));
    all.extend(recipe_calls(client));
    all.extend(session_calls(client, session, other, lock, leaderships));
    all.extend(calls!["barrier::leave" => participant.leave(), "recovery::close" => recovering.close()]);
    all
}

fn connection_calls<'a>(client: &'a Client, config: &'a Config, url: &'a str) -> Calls<'a> {
    let connection = client.connection();
    calls![
        "client::connect_with" => Client::connect_with(config.clone()),
        "connection::open" => Connection::open(config.clone()),
        "connection::ready" => connection.ready(),
        "forward::forward" => connection.forward("/etcdserverpb.Maintenance/Status", Bytes::new()),
        "forward::forward_read" => connection.forward_read("/etcdserverpb.KV/Txn", Bytes::new()),
        "forward::forward_stream" => connection.forward_stream("/etcdserverpb.Watch/Watch"),
        "connect::open_socket" => async { Ok::<_, Error>(open_socket(url, false).await.expect("the port is open")) },
        "connection::log_in" => async {
            let user = Connection::lazy(config.clone().user("nobody", "secret"))?;
            user.log_in().await
        },
    ]
}

fn key_calls(client: &Client) -> Calls<'_> {
    let kv = client.kv();
    calls![
        "get::Get" => client.get("a"),
        "write::Put" => client.put("a", "1"),
        "write::Delete" => client.delete("b"),
        "write::Compact" => client.compact(1).physical(),
        "txn::Txn" => client.txn().then(Put::new("a", "1")),
        "kv::perform" => kv.perform(Get::new("a")),
        "batch::batch" => kv.batch([Put::new("a", "1")]),
        "swap::Swap" => kv.create("a", "1"),
        "swap::update" => kv.update("a", |_| Some("1")),
        "pages::next" => async { client.get("a").prefix().pages(1).next().await.expect("a page or an error") },
        "pages::next of Chunks" => async {
            client.get("a").prefix().stream().next().await.expect("a piece or an error")
        },
        "watcher::WatchRequest" => client.watch("a"),
    ]
}

fn lease_calls(client: &Client, held: LeaseGuard) -> Calls<'_> {
    let lease = client.lease();
    calls![
        "lease::Grant" => lease.grant(60),
        "lease::TimeToLive" => lease.time_to_live(7).with_keys(),
        "lease::revoke" => lease.revoke(7),
        "lease::leases" => lease.leases(),
        "lease::keep_alive_once" => lease.keep_alive_once(7),
        "lease::next" => async { lease.keep_alive(7).next().await.expect("an answer or an end") },
        "guard::Hold" => lease.hold(60),
        "guard::revoke" => held.revoke(),
    ]
}

fn maintenance_calls<'a>(client: &'a Client, url: &'a str) -> Calls<'a> {
    let cluster = client.cluster();
    let maintenance = client.maintenance();
    calls![
        "cluster::MemberList" => cluster.members(),
        "cluster::MemberList, serializable" => cluster.members().serializable(),
        "cluster::add" => cluster.add(["nonsense"]),
        "cluster::add_learner" => cluster.add_learner(["nonsense"]),
        "cluster::remove" => cluster.remove(1),
        "cluster::update" => cluster.update(1, ["http://127.0.0.1:1"]),
        "cluster::promote" => cluster.promote(1),
        "cluster::sync_endpoints" => cluster.sync_endpoints(),
        "maintenance::status" => maintenance.status(),
        "maintenance::status at an endpoint" => async { maintenance.at(url).status().await },
        "maintenance::alarms" => maintenance.alarms(),
        "maintenance::raise_alarm" => maintenance.raise_alarm(1, AlarmType::None),
        "maintenance::disarm" => maintenance.disarm(AlarmMember { member_id: 1, alarm: AlarmType::Corrupt.into() }),
        "maintenance::disarm of all" => maintenance.disarm(AlarmMember::default()),
        "maintenance::defragment" => maintenance.defragment(),
        "maintenance::hash" => maintenance.hash(),
        "maintenance::hash_kv" => maintenance.hash_kv(0),
        "maintenance::move_leader" => maintenance.move_leader(1),
        "maintenance::validate_downgrade" => maintenance.validate_downgrade("3.6"),
        "maintenance::enable_downgrade" => maintenance.enable_downgrade("3.1"),
        "maintenance::cancel_downgrade" => maintenance.cancel_downgrade(),
        "maintenance::snapshot" => maintenance.snapshot(),
        "maintenance::own_copy" => maintenance.own_copy(),
        "save::save_snapshot" => save_snapshot(client),
        "maintenance::next" => async {
            let mut snapshot = maintenance.snapshot().await?;
            while snapshot.next().await?.is_some() {}
            Ok::<_, Error>(())
        },
    ]
}

fn diagnostics_calls(client: &Client, answered: Survey) -> Calls<'_> {
    calls![
        "diagnostics::activity" => client.diagnostics().activity(ActivityRequest::default()),
        "diagnostics::slow_requests" => client.diagnostics().slow_requests(SlowRequestsRequest::default()),
        "diagnostics::diagnose" => client.diagnostics().diagnose(),
        "diagnostics::report" => client.diagnostics().report(),
        "diagnostics::examine" => client.diagnostics().examine(),
        "diagnostics::examine_with" => async { client.diagnostics().examine_with(&ExamineRequest::default()).await },
        "survey::ask" => survey(client),
        "survey::examine" => async {
            match answered.examine(ExamineRequest::default()).await {
                Some(answer) => answer,
                // An empty survey sends nothing.
                None => client.diagnostics().examine_with(&ExamineRequest::default()).await,
            }
        },
    ]
}

fn cache_and_naming_calls(client: &Client, cache: Cache, registration: Registration) -> Calls<'_> {
    calls![
        "cache::CacheRequest" => Cache::of(client, "cached/"),
        "cache::consistent_view" => cache.consistent_view(),
        "naming::list" => naming::list(client, "service"),
        "changes::watch" => naming::watch(client, "service"),
        "registration::register" => naming::register(client, "service", Endpoint::new("a:1"), 60),
        "registration::deregister" => registration.deregister(),
    ]
}

fn auth_calls(client: &Client) -> Calls<'_> {
    let auth = client.auth();
    calls![
        "auth::enable" => auth.enable(),
        "auth::disable" => auth.disable(),
        "auth::status" => auth.status(),
        "auth::authenticate" => auth.authenticate("nobody", "secret"),
        "auth::add_user" => auth.add_user("somebody", "secret"),
        "auth::add_user_without_password" => auth.add_user_without_password("somebody"),
        "auth::user" => auth.user("somebody"),
        "auth::users" => auth.users(),
        "auth::delete_user" => auth.delete_user("nobody"),
        "auth::change_password" => auth.change_password("nobody", "secret"),
        "auth::grant_role" => auth.grant_role("nobody", "role"),
        "auth::revoke_role" => auth.revoke_role("nobody", "role"),
        "auth::add_role" => auth.add_role("role"),
        "auth::role" => auth.role("role"),
        "auth::roles" => auth.roles(),
        "auth::delete_role" => auth.delete_role("none"),
        "auth::grant_permission" => auth.grant_permission("role", Permission::read("a")),
        "auth::revoke_permission" => auth.revoke_permission("role", Permission::read("a")),
    ]
}

fn recipe_calls(client: &Client) -> Calls<'_> {
    calls![
        "session::new" => Session::new(client, 60),
        "session::from_lease" => Session::from_lease(client, 7),
        "session::on_lease" => Session::on_lease(client, 7),
        "recovery::new" => RecoveringSession::new(client, 60),
        "barrier::hold" => async { Barrier::new(client, "barrier").hold().await },
        "barrier::release" => async { Barrier::new(client, "barrier").release().await },
        "barrier::wait" => async { Barrier::new(client, "barrier").wait().await },
        "queue::push" => async { Queue::new(client, "queue").push("a").await },
        "queue::pop" => async { Queue::new(client, "queue").pop().await },
        "queue::push with a priority" => async { PriorityQueue::new(client, "priorities").push("a", 1).await },
        "queue::pop with a priority" => async { PriorityQueue::new(client, "priorities").pop().await },
        "stm::prefetch" => transact(client, Isolation::default(), |stm| async move { stm.prefetch(["a"]).await }),
        "election::leader" => async { Election::new(client, "led").leader().await },
        "observation::next of leaders" => async { Election::new(client, "led").leaders().next().await },
        "observation::next" => async { Election::new(client, "led").observe().next().await },
        "observation::next_with_header" => async { Election::new(client, "led").observe().next_with_header().await },
        "stm::transact" => transact(client, Isolation::default(), |stm| async move { stm.put("a", "1"); Ok(()) }),
        "stm::get" => transact(client, Isolation::default(), |stm| async move { stm.get("a").await }),
        "stm::mod_revision" => transact(client, Isolation::default(), |stm| async move { stm.mod_revision("a").await }),
        "mirror::begin" => Mirror::begin(client, "a"),
        "mirror::updates" => async { Mirror::at_revision(client, "a", 1).updates().await },
        "listing::next" => async { list_then_watch(client, "a").next().await.expect("an update or an error") },
    ]
}

fn session_calls<'a>(
    client: &'a Client,
    session: &'a Session,
    other: Session,
    lock: MutexGuard<'a>,
    [leadership, resigning]: [Leadership<'a>; 2],
) -> Calls<'a> {
    calls![
        "session::close" => other.close(),
        "session::regain" => session.regain(),
        "lock::lock" => async { Lock::new(session, "exclusive").lock().await },
        "lock::try_lock" => async { Lock::new(session, "try exclusive").try_lock().await },
        "mutex::lock" => async { Mutex::new(session, "lock").lock().await },
        "mutex::try_lock" => async { Mutex::new(session, "try").try_lock().await },
        "rwlock::read" => async { RwLock::new(session, "shared").read().await },
        "rwlock::write" => async { RwLock::new(session, "shared").write().await },
        "barrier::enter" => async { DoubleBarrier::new(session, "double", 100).enter().await },
        "mutex::unlock" => lock.unlock(),
        "election::campaign" => async { Election::new(client, "election").campaign(session, "x").await },
        "election::proclaim" => async { leadership.proclaim("two").await },
        "election::resign" => resigning.resign(),
    ]
}

/// Futures without a time limit by design.
const UNLIMITED: [&str; 9] = [
    "cache::next",
    "changes::next",
    "recovery::current",
    "recovery::next_loss",
    "watcher::next",
    "guard::lost",
    "session::lost",
    "mutex::lost",
    "election::lost",
];

/// Futures that outlast an outage, and end with their session at the latest. The client's simulation tests that.
const UNTIL_SESSION_ENDS: [&str; 7] = [
    "lock::lock",
    "mutex::lock",
    "rwlock::read",
    "rwlock::write",
    "barrier::enter",
    "barrier::leave",
    "election::campaign",
];

/// Functions that only call a future in the tables, or one that they are given.
const SHORTCUTS: [&str; 6] = [
    "client::connect",
    "concurrent::join_all",
    "concurrent::spawn",
    "concurrent::try_join_all",
    "election::campaign_owned",
    "framing::admit_answers",
];

/// Futures that need no answer once the client is connected.
const WITHOUT_ANSWER: [&str; 3] = ["connection::ready", "connect::open_socket", "forward::forward_stream"];

/// Files, and single futures, that users of the library cannot reach although they say `pub`.
const INTERNAL: [&str; 23] = [
    "budget.rs",
    "cache/source.rs",
    "cache/task.rs",
    "lease/liveness.rs",
    "lease/own_keys.rs",
    "login.rs",
    "login/attempts.rs",
    "login/token_check.rs",
    "login/waiters.rs",
    "own_requests.rs",
    "recipes/claim.rs",
    "recipes/entry.rs",
    "recipes/inheritance.rs",
    "recipes/keeper.rs",
    "recipes/waiting.rs",
    "runtime::sleep_independently",
    "tls::handshake",
    "connect::dial",
    "transport/connect/http_proxy.rs",
    "transport/http2.rs",
    "transport/io.rs",
    "transport/tickets.rs",
    "watcher/versions.rs",
];

#[test]
fn every_public_future_is_in_the_tables() {
    let folder = tools::workspace_root().join("client/src");
    let mut futures = Vec::new();
    for path in files_below(&folder) {
        if !INTERNAL.iter().any(|internal| folder.join(internal) == path) {
            let module = path.file_stem().unwrap().to_str().unwrap();
            let source = std::fs::read_to_string(&path).unwrap();
            futures.extend(futures_in(&source).into_iter().map(|name| format!("{module}::{name}")));
        }
    }
    // The name of a row may continue with words that tell it from another.
    let rows = include_str!("deadlines.rs").split("\" => ").filter_map(|before| Some(before.rsplit_once('"')?.1));
    let rows = rows.filter_map(|row| row.split([' ', ',']).next()).filter(|row| row.contains("::"));
    let known: Vec<&str> = rows.chain(UNLIMITED).chain(SHORTCUTS).collect();
    let unknown: Vec<&&str> = known.iter().filter(|row| !futures.iter().any(|future| future == **row)).collect();
    assert!(unknown.is_empty(), "not found in the sources: {unknown:?}");
    // Two types in one file may have a method of the same name.
    for row in known.into_iter().chain(INTERNAL) {
        if let Some(index) = futures.iter().position(|future| future == row) {
            futures.remove(index);
        }
    }
    assert!(futures.is_empty(), "missing in the tables: {futures:?}");
}

fn files_below(folder: &Path) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect()
}

/// The names of the public functions that return a future, and of the types that can be awaited.
fn futures_in(source: &str) -> Vec<&str> {
    let after = |words| source.split(words).skip(1);
    let returns_future = |function: &&str| {
        let result = function.split('{').next().and_then(|signature| signature.rsplit_once("->"));
        result.is_some_and(|(_, result)| result.contains("Future"))
    };
    let found = after("pub async fn ").chain(after("Future for ")).chain(after("pub fn ").filter(returns_future));
    found.map(|rest| rest.split(['(', '<', ' ']).next().unwrap()).collect()
}

async fn every_future_ends_when_nothing_answers(world: World) {
    let client = world.client.with_timeout(SHORT);
    let mut idle_watch = world.client.watch("rest").await.unwrap();
    let lasting = retry_transient(async || Session::new(&client, 60).await).await;
    let config = world.config().dial_timeout(SHORT).request_timeout(SHORT);
    let url = world.proxy.url();
    for mode in [Mode::SwallowAnswers, Mode::Swallow] {
        let held = Resources::acquire(&client, &lasting).await;
        let mut calls = calls(&client, &lasting, held, &config, &url);
        calls.retain(|(name, _)| !UNTIL_SESSION_ENDS.contains(name));
        world.proxy.set(mode);
        let timed = calls.into_iter().map(async |(name, call)| {
            let began = Instant::now();
            let outcome = timeout(SHORT + LATE, call).await.unwrap_or_else(|_| panic!("{name} never ends"));
            (name, began.elapsed(), outcome)
        });
        for (name, took, outcome) in futures_util::future::join_all(timed).await {
            assert!(took < SHORT + LATE, "{name} took {took:?}");
            match outcome {
                // The call timed out, or an unanswered ping closed the connection.
                Err(error) => {
                    assert!(error.is_transient() || error.kind() == ErrorKind::LeaseLost, "{name}: {error:?}")
                }
                Ok(()) => assert!(WITHOUT_ANSWER.contains(&name), "{name} succeeded"),
            }
        }
        // Afterwards the client works as before.
        world.proxy.set(Mode::Pass);
        // A connection that has lost bytes may still be open, and break with the first write.
        let revision =
            retry_transient(async || world.client.with_timeout(LONG).put("rest", "1").await).await.revision();
        read_until(&mut idle_watch, revision).await;
    }
    assert!(!lasting.is_lost());
}

/// Reads events up to a revision, and checks that each is reported once.
async fn read_until(watch: &mut Watch, revision: i64) {
    let mut last = 0;
    while last < revision {
        for event in watch.next().await.unwrap().unwrap().events {
            assert!(event.revision() > last, "{} after {last}", event.revision());
            last = event.revision();
        }
    }
    assert_eq!(last, revision);
}

/// Futures are dropped after zero to a few polls, or after a short time in which an answer may have arrived.
async fn a_dropped_future_affects_no_other_call(world: World) {
    let client = &world.client;
    let mut watch = client.watch("kept").await.unwrap();
    let kept = client.lease().hold(60).await.unwrap();
    let lasting = Session::new(client, 60).await.unwrap();
    let url = world.direct_url();
    let config = world.config();
    for round in 0..8_u64 {
        let held = Resources::acquire(client, &lasting).await;
        for (_, call) in calls(client, &lasting, held, &config, &url) {
            match round {
                0..5 => poll_and_drop(call, usize::try_from(round).unwrap()).await,
                _ => drop(timeout(Duration::from_millis(round - 4), call).await),
            }
        }
        let revision = client.put("kept", round.to_string()).await.unwrap().revision();
        soon(read_until(&mut watch, revision)).await;
        let mut made = client.watch("made").await.unwrap();
        let revision = client.put("made", "").await.unwrap().revision();
        soon(read_until(&mut made, revision)).await;
        let granted = client.lease().grant(60).await.unwrap();
        soon(client.lease().keep_alive(granted.id).next()).await.unwrap().unwrap();
    }
    assert!(!kept.is_lost() && !lasting.is_lost());
}
