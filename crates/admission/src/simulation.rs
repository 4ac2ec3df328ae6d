//! Runs this crate against seeded mixes of floods, in simulated time and on one thread. The same seed gives the same
//! run. `KVORUM_ADMISSION_SEEDS=0..100000` chooses the seeds of [`many_mixes_have_no_fault`].
//!
//! - [`mix`] draws a member and its clients.
//! - [`process`] is the member's real memory, with an allocator that returns it late.
//! - [`member`] does what the server does around this crate: it measures, sweeps, evicts, and writes the log.
//! - [`calls`] takes each kind of call through the steps that `kvorum-front` does.
//! - [`clients`] has the floods, and the clients that must not suffer from them.
//! - [`without_rules`] shows what each rule is needed for.
//!
//! The simulation has no CPU, so it does not show how long a call waits for its thread.

mod calls;
mod clients;
mod member;
mod mix;
mod process;
mod without_rules;

use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;

use tokio::task::{JoinSet, LocalSet};

use self::member::Member;
use self::mix::Mix;
use crate::holdings::Pool;
use crate::plan::MemoryPlan;

/// What must not happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    AboveLimit,
    /// The index has outgrown the memory of the smallest voter.
    VoterAboveLimit,
    /// The quiet client has got an error, or lost its connection.
    QuietClientFailed,
    /// A small call has waited for a grant.
    SmallCallWaited,
    /// The quiet client's writes have queued in the log for long.
    LogIsLong,
    /// A single large call has waited for longer than it takes to close stalled clients.
    LargeCallStarved,
    /// A connection's calls were rejected because of one grant that it had got.
    RejectedForGrant,
    /// A call was rejected, although all clients were ordinary ones.
    OrdinaryLoadFailed,
    /// A connection was closed, although waits and rejections would have been enough.
    NeedlessClosing,
    /// A large request to an idle member has needed more than one further round trip.
    IdleMemberIsSlow,
    /// A member with more memory has refused what this one has served.
    MoreMemoryRefused,
}

/// The factors by which the memory limit is raised to check that more memory refuses nothing.
const LARGER_FACTORS: [u64; 2] = [2, 32];

/// Runs one mix, and returns its first fault and its peak of memory. A mix that is served whole runs on larger members
/// too.
fn run(mix: Mix) -> (Option<Fault>, u64) {
    let member = simulate(mix.clone());
    let is_refused_by = |factor| simulate(mix.clone().with(|mix| mix.plan.limit *= factor)).has_refused.get();
    if member.fault().is_none() && member.have_floods_ended.get() && !member.has_refused.get() {
        member.check(!LARGER_FACTORS.into_iter().any(is_refused_by), Fault::MoreMemoryRefused);
    }
    (member.fault(), member.process.peak_bytes())
}

fn simulate(mix: Mix) -> Rc<Member> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    let (runtime, tasks) = (runtime.expect("a runtime"), LocalSet::new());
    let member = Rc::new(Member::new(mix));
    tasks.block_on(&runtime, async {
        let mut background = JoinSet::new();
        member.start(&mut background);
        tokio::select! {
            biased;
            ended = background.join_next() => panic!("a task of the member has ended with {:?}: {ended:?}", member.mix),
            () = member.until_fault() => {}
            () = clients::run(&member) => {}
        }
    });

    // Once all calls have ended, nothing may be held or awaited.
    drop(tasks);
    member.drop_log();
    let budget = &member.budget;
    assert_eq!((budget.call_bytes(), budget.stream_bytes(), budget.granted(Pool::Log)), (0, 0, 0), "{:?}", member.mix);
    assert!(budget.tallies.iter().flat_map(|totals| totals.iter()).all(|bytes| bytes.load(Relaxed) == 0));
    member
}

/// Whether a mix gets a small member killed whose keys, log and allocator have nearly reached the ceiling.
fn is_killed_near_ceiling(mut mix: Mix) -> bool {
    let plan = MemoryPlan { limit: 256 * mix::MIB };
    (mix.plan, mix.threads, mix.has_tmpfs) = (plan, mix.threads.min(plan.threads_max()), false);
    mix.index_bytes = plan.index_max(0) - mix::MIB;
    mix.machine.program_bytes = plan.ceiling() - mix.index_bytes - 4 * mix::MIB;
    simulate(mix).process.peak_bytes() > plan.limit
}

fn assert_no_fault(seeds: impl Iterator<Item = u64>) {
    let fault_of = |mix: Mix| run(mix.clone()).0.or_else(|| is_killed_near_ceiling(mix).then_some(Fault::AboveLimit));
    let faults = Vec::from_iter(seeds.filter_map(|seed| Some((seed, fault_of(Mix::draw(seed))?))));
    for (seed, fault) in faults.iter().take(5) {
        println!("KVORUM_ADMISSION_SEEDS={seed}..{}: {fault:?} with {:?}", seed + 1, Mix::draw(*seed));
    }
    assert_eq!(faults, []);
}

#[test]
fn some_mixes_have_no_fault() {
    assert_no_fault(0..20);
}

/// On a large member, these puts fit into a stream's first window, so no grant holds them back.
#[test]
fn more_memory_refuses_no_burst_of_puts() {
    let mix = Mix::plain(mix::Call::Put { bytes: 900_000, growth: 0 }, 1, 1_500);
    assert_eq!(run(mix).0, None);
}

/// Such a reply asks for less than a mebibyte, and then holds more.
#[test]
fn replies_that_outgrow_their_size_class_still_wait() {
    let mix = Mix::plain(mix::Call::Get { bytes: 1_000_000 }, 300, 1);
    assert_eq!(run(mix).0, None);
}

/// Hundreds of watchers read slowly beside a nearly full index. What waits in their connections must count.
#[test]
fn slow_watchers_cost_no_listing_client_its_connection() {
    let mix = Mix::plain(mix::Call::Events { bytes: 1_000_000 }, 300, 1).with(|mix| {
        (mix.plan.limit, mix.index_bytes, mix.machine.program_bytes) = (512 * mix::MIB, 365 * mix::MIB, 70 * mix::MIB);
        mix.floods.push(mix::Flood { call: mix::Call::List { bytes: 1_000_000 }, connections: 100, ..mix.floods[0] });
        mix.floods[0].round_trip = std::time::Duration::from_millis(300);
    });
    let member = simulate(mix);
    assert_eq!((member.fault(), member.have_floods_ended.get(), member.has_refused.get()), (None, true, false));
}

/// The crowd is what fills the memory, whether an importing connection holds as much as one of them or more.
#[test]
fn a_crowd_gets_no_call_of_an_import_rejected() {
    for streams in [1, 8] {
        let mix = Mix::plain(mix::Call::Put { bytes: 100_000, growth: 0 }, 1_500, 1).with(|mix| {
            (mix.index_bytes, mix.floods[0].rounds) = (120 * mix::MIB, 3);
            let call = mix::Call::Put { bytes: 400_000, growth: 0 };
            mix.floods.push(mix::Flood { call, connections: 8 / streams, streams, rounds: 20, ..mix.floods[0] });
            mix.floods[0].delay = std::time::Duration::from_millis(50);
        });
        let member = simulate(mix);
        assert_eq!((member.fault(), member.rejected_floods.take()), (None, [0].into()), "{streams} streams");
    }
}

/// The watches of the flood have fitted at first, but then the index has grown.
#[test]
fn leaked_watches_beside_a_growing_index_leave_room_for_a_quiet_client() {
    let mix = Mix::plain(mix::Call::Watch { bytes: 8_000_000 }, 10, 1).with(|mix| {
        let call = mix::Call::Put { bytes: 400_000, growth: 1 };
        mix.floods.push(mix::Flood { call, connections: 1, streams: 8, rounds: 100, ..mix.floods[0] });
        mix.floods[1].delay = std::time::Duration::from_millis(200);
    });
    assert_eq!(simulate(mix).fault(), None);
}

/// Each of these has broken an earlier form of the rules.
#[test]
#[ignore = "long"]
fn rare_mixes_have_no_fault() {
    assert_no_fault(
        [1_146, 1_723, 7_633, 8_906, 17_357, 42_398, 54_332, 59_257, 59_852, 78_478, 83_818, 85_922].into_iter(),
    );
}

#[test]
#[ignore = "long"]
fn many_mixes_have_no_fault() {
    let seeds = std::env::var("KVORUM_ADMISSION_SEEDS").unwrap_or_else(|_| "20..400".to_owned());
    let (first, end) = seeds.split_once("..").expect("a range such as 0..100");
    assert_no_fault(first.parse().expect("a seed")..end.parse().expect("a seed"));
}

#[test]
fn the_same_seed_gives_the_same_run() {
    assert_eq!([1, 2, 3].map(Mix::draw).map(run), [1, 2, 3].map(Mix::draw).map(run));
}
