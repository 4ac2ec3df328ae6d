//! Puts the parts and services of a connection thread together, and runs the tasks that drive them.

use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum_admission::{Accounts, Alert, Purpose};
use kvorum_member::core::{Core, CountedThread, Mailbox, Reply};
use kvorum_member::process::allocator;
use kvorum_member::storage::HashLimiter;
use kvorum_watch::{WatchConfig, WatchHub};
use tokio::sync::Semaphore;
use tokio::time::MissedTickBehavior;

use crate::dispatch::Dispatcher;
use crate::limits::{READ_BATCH_MAX, RENEWAL_GROUPS_PER_THREAD};
use crate::resources::Resources;
use crate::services::keep_alive::KeepAlive;
use crate::services::kv::Kv;
use crate::services::watch::Watch;
use crate::thread::{CallContext, Callers, FlushSignal, Proposals, Reads, Replies, Rounds, attach_watch_hub};
use crate::transport::{Status, measure_process};

/// How often the thread looks for calls whose deadline has passed.
const SWEEP_INTERVAL: Duration = Duration::from_millis(500);

/// Starts the tasks of the connection thread with this number. Returns what its connections pass their calls to.
pub fn start(
    core: &Arc<Core>,
    resources: Arc<Resources>,
    worker: usize,
    watch: WatchConfig,
    accounts: &Rc<Accounts>,
) -> Rc<Dispatcher> {
    let hub = attach_watch_hub(core, watch);
    let callers = Callers::new(Arc::clone(core));
    let replies = Rc::new(Replies::new(Arc::clone(core), worker));
    let context = Rc::new(CallContext { core: Arc::clone(core), callers, replies });
    let flush = Rc::new(FlushSignal::default());
    let proposals = Proposals::new(Arc::clone(core), worker, Rc::clone(&flush));
    let reads = Reads::new(Arc::clone(core), worker, Rc::clone(&flush));
    let kv = Rc::new(Kv { context: Rc::clone(&context), proposals, reads, last_applied: Instant::now().into() });

    hub.tasks().into_iter().for_each(|task| spawn(core, task));
    spawn(core, flush_batches(flush, Rc::clone(&kv)));
    spawn(core, deliver_mail(Arc::clone(&core.mailboxes[worker]), Rc::clone(&kv), Rc::clone(accounts)));
    spawn(core, Rc::clone(accounts).serve());
    spawn(core, sweep(worker, Rc::clone(&kv), Rc::clone(&hub), Rc::clone(accounts)));
    spawn(core, evict_when_overrun(Rc::clone(&kv), Rc::clone(&hub), Rc::clone(accounts)));
    spawn(core, report_when_wanted(Rc::clone(&context), Rc::clone(&hub)));

    let watch = Rc::new(Watch { context: Rc::clone(&context), hub, rounds: Rounds::start() });
    let renewal_forwarder = Arc::clone(&resources.renewal_forwarder);
    let groups = Semaphore::new(RENEWAL_GROUPS_PER_THREAD);
    let keep_alive = KeepAlive { context: Rc::clone(&context), renewal_forwarder, groups };
    Rc::new(Dispatcher { context, resources, kv, watch, keep_alive, hashes: HashLimiter::default() })
}

/// Starts a task that the thread needs. If it panics, the member stops.
fn spawn(core: &Arc<Core>, task: impl Future<Output = ()> + 'static) {
    let core = Arc::clone(core);
    tokio::task::spawn_local(async move {
        let _guard = core.guard();
        task.await;
    });
}

/// Passes the writes and then the reads of each turn to raft.
async fn flush_batches(signal: Rc<FlushSignal>, kv: Rc<Kv>) {
    loop {
        poll_fn(|context| signal.poll(context)).await;
        #[cfg(debug_assertions)]
        kv.context.core.panic_points.strike(kvorum_member::core::PanicPoint::Flusher);
        kv.proposals.flush();
        kv.reads.flush();
    }
}

/// Answers the writes that were applied, and then the reads that were confirmed.
async fn deliver_mail(mailbox: Arc<Mailbox>, kv: Rc<Kv>, accounts: Rc<Accounts>) {
    loop {
        let mail = poll_fn(|context| mailbox.poll_take(context)).await;
        answer_writes(&kv, mail.replies);

        // Very many reads can pile up during an election. Yield while answering them, so that the connections can send
        // the responses before those fill the memory.
        let mut answered: usize = 0;
        for (batch, confirmed) in mail.reads {
            for (read, waited) in kv.reads.take(batch) {
                accounts.until_may_take().await;
                kv.answer_read(read, waited, confirmed.map_err(Status::from));
                answered += 1;
                if answered.is_multiple_of(READ_BATCH_MAX) {
                    tokio::task::yield_now().await;
                }
            }
        }
    }
}

/// Answers writes, and tells the budget how long they were in the log.
fn answer_writes(kv: &Kv, replies: Vec<Reply>) {
    if replies.iter().any(|reply| reply.outcome.is_ok()) {
        kv.last_applied.set(Instant::now());
    }

    let mut granted_bytes = 0;
    let mut oldest = kv.last_applied.get();
    for Reply { slot, outcome, entry_index } in replies {
        let write = kv.proposals.take(slot);
        if let (Ok(_), Some(room)) = (&outcome, &write.in_log) {
            granted_bytes += room.grant.bytes();
            oldest = oldest.min(room.since);
        }
        kv.answer_write(write, outcome, entry_index);
    }

    if granted_bytes > 0 {
        kv.context.core.budget.record_applied(granted_bytes, kv.last_applied.get() - oldest);
    }
}

/// Regularly ends calls that are canceled or past their deadline, and closes stalled connections. It also reports this
/// thread's memory and activity, and tells the watchdog that the thread is alive.
async fn sweep(worker: usize, kv: Rc<Kv>, hub: Rc<WatchHub>, accounts: Rc<Accounts>) {
    let mut interval = tokio::time::interval(SWEEP_INTERVAL);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut unread_events = accounts.open(None).charge(Purpose::Call, 0);
    loop {
        interval.tick().await;
        kv.end_unwanted_calls();
        kv.context.replies.collect_activity(&hub);
        unread_events.set(hub.limit_unread_bytes(kv.context.core.budget.unread_event_bytes_max()));
        accounts.sweep(SWEEP_INTERVAL);
        kv.context.core.records.turns.count(CountedThread::Connections(worker));
    }
}

/// Measures the process when this thread has taken much memory, and closes connections whenever the process is about
/// to run out of memory.
async fn evict_when_overrun(kv: Rc<Kv>, hub: Rc<WatchHub>, accounts: Rc<Accounts>) {
    loop {
        if accounts.until_alert().await == Alert::Measure {
            measure_process(&kv.context.core.budget);
            continue;
        }

        // Refresh the size of each connection's unread watch events, which helps decide which connections to close.
        hub.limit_unread_bytes(kv.context.core.budget.unread_event_bytes_max());
        let eviction = accounts.evict();

        // The connections end in the next round of the thread's tasks, and their calls in the round after it. Calls
        // without a task do not notice that by themselves.
        tokio::task::yield_now().await;
        accounts.wake_paused();
        tokio::task::yield_now().await;
        kv.end_unwanted_calls();
        allocator::return_freed_memory();
        accounts.resume_reading(eviction);
    }
}

/// Reports to the member's records between two sweeps, when somebody is about to read them.
async fn report_when_wanted(context: Rc<CallContext>, hub: Rc<WatchHub>) {
    let mut wanted = context.core.records.activity.wanted();
    while wanted.changed().await.is_ok() {
        context.replies.collect_watchers(&hub);
        context.replies.collect_activity(&hub);
    }
}
