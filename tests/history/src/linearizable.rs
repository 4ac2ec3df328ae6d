//! Linearizability: is there one order of all operations, each between its call and its return, in which a store that
//! executes them one after the other gives every recorded reply?
//!
//! The search is Wing and Gong's with Lowe's cache of visited states, made fast by the revisions that every reply
//! carries:
//!
//! - A read is placed as soon as it fits. That loses nothing: it changes no state, and an early read never keeps
//!   another operation from its place.
//! - An answered write is placed at the revision it was answered with, and nowhere else.
//! - A revision that no answered write claims belongs to a request without an answer, or to the end of a lease. Values
//!   that any client read or watched at that revision tell which; the search branches only if they do not.
//! - A grant is placed as early as possible, unless a client saw that its lease did not exist. Other grants, and ends
//!   of leases without keys, take no revision either; they are placed only when another operation needs them or nothing
//!   else fits, since they commute with everything that does not name their lease.
//!
//! So there is no need to partition by key, which transactions over several keys would forbid anyway. Serializable
//! reads and reads at an old revision have no place in the order; they must show what the store held at their revision,
//! and that revision must have begun before they returned.
//!
//! Keep-alives are checked in [`super::lease`].

use std::collections::hash_map::DefaultHasher;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::hash::{Hash, Hasher};

use bytes::Bytes;
use kvorum_base::random::mix;

use super::lease::Promises;
use super::model::{Event, Interval, KeyValue, LeaseStep, Model, Plan, Reply, Request};
use super::witness::{Cause, Expiry, Witness, Write};
use super::{History, Operation, Outcome, Time, Violation, WatchMessage, WatchRecord};

const GUARANTEE: &str = "linearizable";

/// Branches that the search may try; a history that needs more is refused as undecided.
const BRANCHES_MAX: usize = 20_000;

/// Finds such an order: if possible, one in which no lease ends earlier than promised, give or take `tolerance`.
pub fn check(history: &History, tolerance: Time) -> Result<Witness, Violation> {
    let mut search = Search::new(history)?;
    search.promises = Some(Promises::new(history, tolerance));
    // Otherwise any order that explains the replies, so that the lease checker can say what is wrong.
    search.run().or_else(|_| Search::new(history)?.run())
}

/// The events that a watch delivered: all for its keys, from one revision to another.
struct Coverage<'h> {
    interval: &'h Interval,
    from: i64,
    until: i64,
    events: BTreeMap<i64, Vec<&'h Event>>,
}

/// A read that must show what the store held at a certain revision.
struct Snapshot<'h> {
    operation: usize,
    interval: &'h Interval,
    kvs: &'h [KeyValue],
}

struct Search<'h> {
    history: &'h History,
    /// Answered operations, ordered by call.
    answered: Vec<usize>,
    /// Operations without an answer that may have changed something, ordered by call.
    unknown: Vec<usize>,
    /// For each revision, the answered write that claims it.
    claims: BTreeMap<i64, usize>,
    /// The events that clients saw at each revision.
    facts: BTreeMap<i64, Vec<Event>>,
    coverages: Vec<Coverage<'h>>,
    /// Promises that no expiry may break.
    promises: Option<Promises>,
    /// When a watch first showed this revision or a later one.
    sightings: BTreeMap<i64, Time>,
    /// For each key its lifetimes, by create revision: which version was seen at which revision.
    lifetimes: HashMap<Bytes, BTreeMap<i64, BTreeMap<i64, i64>>>,
    snapshots: BTreeMap<i64, Vec<Snapshot<'h>>>,
    /// Leases that a client did not find, or that existed when a client granted them again.
    doubted_leases: HashSet<i64>,
    /// How many answered reads belong to each revision.
    reads: BTreeMap<i64, usize>,
    /// The last revision that any client saw.
    last_revision: i64,
    seen: HashSet<u64>,
    branches: usize,
    trail: Vec<PlacedChange>,
    furthest: Option<Stuck>,
}

/// A partial order of the operations, and the state it leads to.
#[derive(Clone)]
struct Position {
    model: Model,
    /// How many of `answered` were called before the first return that is still to come.
    next: usize,
    /// Those of them that are not placed yet.
    window: Vec<usize>,
    /// Positions in `unknown` that are placed.
    used: Vec<usize>,
    placed: usize,
    placed_hash: u64,
    /// Reads placed at the model's revision.
    reads_here: usize,
    latest_call: Time,
}

#[derive(Clone)]
struct PlacedChange {
    cause: Cause,
    plan: Plan,
    not_before: Time,
}

#[derive(Clone, Copy)]
enum Choice {
    Answered(usize),
    /// A position in `unknown`.
    Unknown(usize),
    Expiry(i64),
}

struct Branch {
    position: Position,
    trail: usize,
    choices: Vec<Choice>,
}

struct Stuck {
    placed: usize,
    text: String,
}

impl<'h> Search<'h> {
    fn new(history: &'h History) -> Result<Self, Violation> {
        let mut search = Self {
            history,
            answered: Vec::new(),
            unknown: Vec::new(),
            claims: BTreeMap::new(),
            facts: BTreeMap::new(),
            coverages: history.watches.iter().filter_map(coverage).collect(),
            promises: None,
            sightings: sightings(history),
            lifetimes: HashMap::new(),
            snapshots: BTreeMap::new(),
            doubted_leases: HashSet::new(),
            reads: BTreeMap::new(),
            last_revision: 1,
            seen: HashSet::new(),
            branches: 0,
            trail: Vec::new(),
            furthest: None,
        };
        for position in 0..history.operations.len() {
            search.sort_operation(position)?;
        }
        let by_call = |position: &usize| history.operations[*position].call;
        search.answered.sort_by_key(by_call);
        search.unknown.sort_by_key(by_call);
        for record in &history.watches {
            for message in &record.messages {
                if let WatchMessage::Events { events, .. } = &message.1 {
                    for event in events {
                        search.add_fact(event.event.clone())?;
                    }
                }
            }
        }
        let answered = history.operations.iter().filter_map(|operation| match operation.outcome {
            Outcome::Done { revision, .. } => Some(revision),
            _ => None,
        });
        let seen = search.facts.keys().chain(search.snapshots.keys()).copied();
        for operation in &search.answered {
            if let Some(revision) = search.read_revision(*operation) {
                *search.reads.entry(revision).or_default() += 1;
            }
        }
        search.last_revision = seen.chain(answered).max().unwrap_or(1).max(1);
        Ok(search)
    }

    fn sort_operation(&mut self, position: usize) -> Result<(), Violation> {
        let operation = &self.history.operations[position];
        let (revision, reply) = match &operation.outcome {
            Outcome::NotTaken => return Ok(()),
            _ if matches!(operation.request, Request::LeaseKeepAlive { .. }) => return Ok(()),
            Outcome::Unknown => {
                if !matches!(operation.request, Request::Range { .. }) {
                    self.unknown.push(position);
                }
                return Ok(());
            }
            Outcome::Refused(_) => {
                self.answered.push(position);
                leases_of(&operation.request, &mut |lease| {
                    self.doubted_leases.insert(lease);
                });
                return Ok(());
            }
            Outcome::Done { revision, reply } => (*revision, reply),
        };
        if operation.end < operation.call {
            return Err(Violation::new(GUARANTEE, format!("{operation:?} returned before it was called")));
        }
        self.add_facts_of(reply)?;
        if reply.took_revision() == Some(true)
            && let Some(other) = self.claims.insert(revision, position)
        {
            let other = &self.history.operations[other];
            let text = format!("two writes were answered with revision {revision}: {other:?} and {operation:?}");
            return Err(Violation::new(GUARANTEE, text));
        }
        match (&operation.request, reply) {
            (Request::Range { interval, revision: wanted, serializable }, Reply::Range { kvs })
                if *wanted != 0 || *serializable =>
            {
                let shown = if *wanted == 0 { revision } else { *wanted };
                self.snapshots.entry(shown).or_default().push(Snapshot { operation: position, interval, kvs });
                if !serializable {
                    self.answered.push(position);
                }
            }
            _ => self.answered.push(position),
        }
        Ok(())
    }

    fn add_facts_of(&mut self, reply: &Reply) -> Result<(), Violation> {
        match reply {
            Reply::Range { kvs } => kvs.iter().try_for_each(|kv| self.add_fact(Event::Put(kv.clone()))),
            Reply::Txn { replies, .. } => replies.iter().try_for_each(|reply| self.add_facts_of(reply)),
            _ => Ok(()),
        }
    }

    fn add_fact(&mut self, event: Event) -> Result<(), Violation> {
        let revision = event.mod_revision();
        if let Event::Put(kv) = &event {
            let lifetimes = self.lifetimes.entry(kv.key.clone()).or_default();
            lifetimes.entry(kv.create_revision).or_default().insert(kv.mod_revision, kv.version);
        }
        let facts = self.facts.entry(revision).or_default();
        match facts.iter().find(|fact| fact.key() == event.key()) {
            None => facts.push(event),
            Some(fact) if *fact == event => {}
            Some(fact) => {
                let text = format!("revision {revision} was seen as {fact:?} and as {event:?}");
                return Err(Violation::new(GUARANTEE, text));
            }
        }
        Ok(())
    }

    fn run(mut self) -> Result<Witness, Violation> {
        let mut position = Position {
            model: self.history.start.clone(),
            next: 0,
            window: Vec::new(),
            used: Vec::new(),
            placed: 0,
            placed_hash: 0,
            reads_here: 0,
            latest_call: 0,
        };
        let mut branches: Vec<Branch> = Vec::new();
        let mut fits = self.snapshots_fit(&position);
        loop {
            if fits {
                fits = self.advance(&mut position);
            }
            if fits && self.is_finished(&position) {
                return Ok(self.into_witness());
            }
            // Until the search branches, no state is reached twice or needed again: a large one is neither hashed nor
            // copied.
            let is_new = fits && (branches.is_empty() || self.seen.insert(digest(&position)));
            let choices = if is_new { self.choices(&position) } else { Vec::new() };
            if let ([], [only]) = (&branches[..], &choices[..]) {
                fits = self.choose(&mut position, *only);
                continue;
            }
            self.record_stuck(&position, fits);
            branches.push(Branch { position, trail: self.trail.len(), choices });
            position = loop {
                let Some(branch) = branches.last_mut() else { return Err(self.violation()) };
                self.trail.truncate(branch.trail);
                match branch.choices.pop() {
                    Some(choice) => {
                        let mut position = branch.position.clone();
                        fits = self.choose(&mut position, choice);
                        break position;
                    }
                    None => drop(branches.pop()),
                }
            };
            self.branches += 1;
            if self.branches > BRANCHES_MAX {
                return Err(Violation::new(GUARANTEE, format!("undecided after {BRANCHES_MAX} branches")));
            }
        }
    }

    /// Places everything that fits in only one place. Returns false if a snapshot shows that this order is wrong.
    fn advance(&mut self, position: &mut Position) -> bool {
        loop {
            self.fill_window(position);
            let claimed =
                |position: &Position| if self.reads_are_placed(position) { self.next_claim(position) } else { None };
            let taken = self.next_read(position).or_else(|| claimed(position)).or_else(|| self.next_grant(position));
            let Some((slot, plan)) = taken else {
                match self.next_open_grant(position) {
                    Some(place) => drop(self.choose(position, Choice::Unknown(place))),
                    None => return true,
                }
                continue;
            };
            let operation = position.window.remove(slot);
            if !self.place(position, Cause::Operation(operation), plan) {
                return false;
            }
        }
    }

    /// An operation in the window that changes nothing and fits. It goes before the write that ends its revision.
    fn next_read(&self, position: &Position) -> Option<(usize, Plan)> {
        let revision = position.model.revision;
        position.window.iter().enumerate().find_map(|(slot, operation)| {
            if !self.may_be_read(*operation, revision) {
                return None;
            }
            let plan = position.model.plan(&self.history.operations[*operation].request);
            let changes_nothing = plan.events.is_empty() && plan.lease.is_none();
            (changes_nothing && self.answers(*operation, &plan)).then_some((slot, plan))
        })
    }

    /// The answered write that claims the next revision, if it fits.
    fn next_claim(&self, position: &Position) -> Option<(usize, Plan)> {
        let revision = position.model.revision + 1;
        let claim = self.claims.get(&revision)?;
        let slot = position.window.iter().position(|operation| operation == claim)?;
        let plan = position.model.plan(&self.history.operations[*claim].request);
        let fits = !plan.events.is_empty() && self.facts_allow(revision, &plan) && self.answers(*claim, &plan);
        fits.then_some((slot, plan))
    }

    /// Reads fit only at the revision they were answered with; refusals have no revision.
    fn may_be_read(&self, operation: usize, revision: i64) -> bool {
        let refused = matches!(self.history.operations[operation].outcome, Outcome::Refused(_));
        refused || self.read_revision(operation) == Some(revision)
    }

    fn fill_window(&self, position: &mut Position) {
        let operations = &self.history.operations;
        loop {
            let first_end = self.first_end(position);
            match self.answered.get(position.next) {
                Some(next) if operations[*next].call <= first_end => {
                    position.window.push(*next);
                    position.next += 1;
                }
                _ => return,
            }
        }
    }

    /// The first return of an unplaced operation. Operations called after it cannot be placed yet.
    fn first_end(&self, position: &Position) -> Time {
        position.window.iter().map(|operation| self.history.operations[*operation].end).min().unwrap_or(Time::MAX)
    }

    /// Whether the planned answer is the recorded one.
    fn answers(&self, operation: usize, plan: &Plan) -> bool {
        let operation = &self.history.operations[operation];
        match (&operation.outcome, &plan.answer) {
            (Outcome::Refused(refusal), Err(planned)) => refusal == planned,
            (Outcome::Done { reply, .. }, Ok(planned)) => match (&operation.request, reply, planned) {
                // The store may raise a TTL; the lease checker judges how long leases live.
                (_, Reply::LeaseGrant { .. }, Reply::LeaseGrant { .. }) => true,
                // Reads at an old revision are compared in `snapshots_fit`.
                (Request::Range { revision, .. }, Reply::Range { .. }, Reply::Range { .. }) if *revision != 0 => true,
                _ => reply == planned,
            },
            _ => false,
        }
    }

    /// Whether a revision may consist of this plan's events: no client saw it differently, and what was seen of its
    /// keys later can still follow.
    fn facts_allow(&self, revision: i64, plan: &Plan) -> bool {
        let facts = self.facts.get(&revision).map_or(&[][..], Vec::as_slice);
        facts.iter().all(|fact| plan.events.contains(fact))
            && plan.events.iter().all(|event| self.lifetimes_allow(event))
    }

    fn lifetimes_allow(&self, event: &Event) -> bool {
        let revision = event.mod_revision();
        let Some(lifetimes) = self.lifetimes.get(event.key()) else { return true };
        // The lifetime that had begun before this revision, if it was seen to continue after it.
        let under_way =
            lifetimes.range(..revision).next_back().filter(|(_, seen)| seen.range(revision..).next().is_some());
        match (event, under_way) {
            (Event::Delete { .. }, under_way) => under_way.is_none(),
            (Event::Put(kv), Some((create_revision, _))) if kv.create_revision != *create_revision => false,
            (Event::Put(kv), _) => {
                let Some(seen) = lifetimes.get(&kv.create_revision) else { return true };
                let before = seen.range(..revision).next_back();
                let after = seen.range(revision + 1..).next();
                before.is_none_or(|(_, version)| *version < kv.version)
                    && after.is_none_or(|(later, version)| {
                        kv.version < *version && version - kv.version <= later - revision
                    })
            }
        }
    }

    /// Whether a request that claims no revision may take the next one.
    fn is_free(&self, position: &Position, plan: &Plan, call: Time) -> bool {
        let revision = position.model.revision + 1;
        if self.sightings.range(revision..).next().is_some_and(|(_, seen)| call.max(position.latest_call) > *seen) {
            return false;
        }
        let has_place = revision <= self.last_revision && self.reads_are_placed(position);
        has_place
            && !self.claims.contains_key(&revision)
            && self.facts_allow(revision, plan)
            && self.coverages.iter().all(|coverage| coverage.allows(revision, plan))
    }

    /// A grant in the window that may come early, since no client missed its lease.
    fn next_grant(&self, position: &Position) -> Option<(usize, Plan)> {
        position.window.iter().enumerate().find_map(|(slot, operation)| {
            let request = &self.history.operations[*operation].request;
            if !self.is_undoubted_grant(request) {
                return None;
            }
            let plan = position.model.plan(request);
            self.answers(*operation, &plan).then_some((slot, plan))
        })
    }

    /// The same for grants without an answer.
    fn next_open_grant(&self, position: &Position) -> Option<usize> {
        let first_end = self.first_end(position);
        let called = self.unknown.iter().take_while(|operation| self.history.operations[**operation].call <= first_end);
        called.enumerate().find_map(|(place, operation)| {
            let request = &self.history.operations[*operation].request;
            let is_open = self.is_undoubted_grant(request) && !position.used.contains(&place);
            (is_open && position.model.plan(request).answer.is_ok()).then_some(place)
        })
    }

    fn is_undoubted_grant(&self, request: &Request) -> bool {
        matches!(request, Request::LeaseGrant { id, .. } if !self.doubted_leases.contains(id))
    }

    /// Whether all reads at the model's revision are placed, so that the next revision may begin.
    fn reads_are_placed(&self, position: &Position) -> bool {
        self.reads.get(&position.model.revision).is_none_or(|reads| position.reads_here >= *reads)
    }

    /// The revision that an answered operation belongs to without having taken it; `None` for all others.
    fn read_revision(&self, operation: usize) -> Option<i64> {
        let operation = &self.history.operations[operation];
        match (&operation.request, &operation.outcome) {
            (Request::LeaseGrant { .. } | Request::LeaseRevoke { .. }, _) => None,
            (_, Outcome::Done { revision, reply }) if reply.took_revision() == Some(false) => Some(*revision),
            _ => None,
        }
    }

    /// Places an operation or an expiry. Returns false if a snapshot of the new revision shows that this is wrong.
    fn place(&mut self, position: &mut Position, cause: Cause, plan: Plan) -> bool {
        if let Cause::Operation(operation) = cause {
            // An operation without a revision could be placed anywhere, so its call sets no bound for what follows.
            if !plan.events.is_empty() || self.read_revision(operation).is_some() {
                position.latest_call = position.latest_call.max(self.history.operations[operation].call);
            }
            position.placed_hash ^= mix(operation as u64 + 1);
        }
        position.placed += 1;
        position.model.apply(&plan);
        let writes = !plan.events.is_empty();
        match cause {
            _ if writes => position.reads_here = 0,
            Cause::Operation(operation) if self.read_revision(operation).is_some() => position.reads_here += 1,
            _ => {}
        }
        if writes || plan.lease.is_some() {
            self.trail.push(PlacedChange { cause, plan, not_before: position.latest_call });
        }
        !writes || self.snapshots_fit(position)
    }

    fn snapshots_fit(&self, position: &Position) -> bool {
        let Some(snapshots) = self.snapshots.get(&position.model.revision) else { return true };
        snapshots.iter().all(|snapshot| {
            let in_time = position.latest_call <= self.history.operations[snapshot.operation].end;
            in_time && position.model.range(snapshot.interval).eq(snapshot.kvs)
        })
    }

    fn is_finished(&self, position: &Position) -> bool {
        position.window.is_empty()
            && position.next == self.answered.len()
            && position.model.revision >= self.last_revision
    }

    /// The choices for the next place when nothing is forced, the likeliest last.
    fn choices(&self, position: &Position) -> Vec<Choice> {
        let mut likely = Vec::new();
        let mut silent = Vec::new();
        let mut offered = Vec::new();
        for operation in &position.window {
            let Operation { request, call, .. } = &self.history.operations[*operation];
            if matches!(request, Request::LeaseGrant { .. } | Request::LeaseRevoke { .. }) {
                let plan = position.model.plan(request);
                let has_place = plan.events.is_empty() || self.is_free(position, &plan, *call);
                if self.answers(*operation, &plan) && has_place {
                    likely.push(Choice::Answered(*operation));
                }
            }
        }
        let first_end = self.first_end(position);
        for (place, operation) in self.unknown.iter().enumerate() {
            let recorded = &self.history.operations[*operation];
            if recorded.call > first_end {
                break;
            }
            if position.used.contains(&place) {
                continue;
            }
            let plan = position.model.plan(&recorded.request);
            match (plan.answer.is_ok(), plan.events.is_empty(), plan.lease) {
                // Among requests with the same effect any will do, and it does not matter whether a lease expired or
                // was revoked.
                (true, false, lease) if offered.contains(&(plan.events.clone(), lease)) => {}
                (true, false, lease) if self.is_free(position, &plan, recorded.call) => {
                    likely.push(Choice::Unknown(place));
                    offered.push((plan.events, lease));
                }
                (true, true, Some(LeaseStep::Granted(id))) if self.is_needed(position, id, *operation) => {
                    silent.push(Choice::Unknown(place));
                }
                (true, true, Some(LeaseStep::Ended(id))) if self.is_missed(position, id) => {
                    silent.push(Choice::Unknown(place));
                }
                _ => {}
            }
        }
        for lease in position.model.leases() {
            let plan = position.model.end_lease(lease).expect("the model holds the lease");
            let (fits, choices) = match plan.events.is_empty() {
                true => (self.is_missed(position, lease), &mut silent),
                false => (
                    !offered.contains(&(plan.events.clone(), plan.lease)) && self.is_free(position, &plan, 0),
                    &mut likely,
                ),
            };
            // Reads the whole history, so it comes last.
            if fits && self.may_expire(position, lease, &plan) {
                choices.push(Choice::Expiry(lease));
            }
        }
        silent.reverse();
        likely.reverse();
        silent.append(&mut likely);
        silent
    }

    fn may_expire(&self, position: &Position, lease: i64, plan: &Plan) -> bool {
        let Some(promises) = &self.promises else { return true };
        let seen = match plan.events.is_empty() {
            true => first_refusal(self.history, lease),
            false => first_sight(self.history, position.model.revision + 1),
        };
        promises.broken(lease, seen).is_none()
    }

    /// Whether an operation other than `except` that may come next names the lease.
    fn is_needed(&self, position: &Position, lease: i64, except: usize) -> bool {
        let unused = self.unknown.iter().enumerate().filter(|(place, _)| !position.used.contains(place));
        let candidates = position.window.iter().chain(unused.map(|(_, operation)| operation));
        let mut others = candidates.filter(|operation| **operation != except);
        others.any(|operation| names_lease(&self.history.operations[*operation].request, lease))
    }

    /// Whether an unplaced operation was refused because the lease was missing.
    fn is_missed(&self, position: &Position, lease: i64) -> bool {
        position.window.iter().any(|operation| {
            let operation = &self.history.operations[*operation];
            matches!(operation.outcome, Outcome::Refused(_)) && names_lease(&operation.request, lease)
        })
    }

    fn choose(&mut self, position: &mut Position, choice: Choice) -> bool {
        match choice {
            Choice::Answered(operation) => {
                position.window.retain(|other| *other != operation);
                let plan = position.model.plan(&self.history.operations[operation].request);
                self.place(position, Cause::Operation(operation), plan)
            }
            Choice::Unknown(place) => {
                position.used.push(place);
                let operation = self.unknown[place];
                let plan = position.model.plan(&self.history.operations[operation].request);
                self.place(position, Cause::Operation(operation), plan)
            }
            Choice::Expiry(lease) => {
                let plan = position.model.end_lease(lease).expect("the lease existed when the choice was listed");
                self.place(position, Cause::Expiry, plan)
            }
        }
    }

    fn record_stuck(&mut self, position: &Position, fits: bool) {
        if self.furthest.as_ref().is_some_and(|furthest| furthest.placed >= position.placed) {
            return;
        }
        let revision = position.model.revision;
        let mut text = format!("no order of the operations explains what comes after revision {revision}");
        if !fits {
            text.push_str(&format!(
                "; a read at revision {revision} shows something else, or returned before it began"
            ));
        }
        match (self.claims.get(&(revision + 1)), self.facts.get(&(revision + 1))) {
            (Some(claim), _) => {
                let operation = &self.history.operations[*claim];
                let planned = position.model.plan(&operation.request).answer;
                text.push_str(&format!("; the next must be {operation:?}, but its answer would be {planned:?}"));
            }
            (None, facts) if revision < self.last_revision => {
                text.push_str(&format!("; nothing recorded explains revision {}, seen as {facts:?}", revision + 1));
            }
            _ => {}
        }
        for operation in position.window.iter().take(8) {
            let operation = &self.history.operations[*operation];
            let planned = position.model.plan(&operation.request).answer;
            text.push_str(&format!("\n  waiting: {operation:?}\n           would be answered {planned:?}"));
        }
        self.furthest = Some(Stuck { placed: position.placed, text });
    }

    fn violation(self) -> Violation {
        Violation::new(GUARANTEE, self.furthest.map_or_else(String::new, |stuck| stuck.text))
    }

    fn into_witness(self) -> Witness {
        let mut witness = Witness::default();
        let mut revision = self.history.start.revision;
        for taken in self.trail {
            let writes = !taken.plan.events.is_empty();
            revision += i64::from(writes);
            if let (Cause::Expiry, Some(LeaseStep::Ended(lease))) = (taken.cause, taken.plan.lease) {
                let seen =
                    if writes { first_sight(self.history, revision) } else { first_refusal(self.history, lease) };
                witness.expiries.push(Expiry { lease, revision: writes.then_some(revision), seen });
            }
            if writes {
                let PlacedChange { cause, plan, not_before } = taken;
                witness.writes.push(Write { revision, events: plan.events, cause, not_before });
            }
        }
        witness
    }
}

impl Coverage<'_> {
    /// Whether the watch would have delivered exactly the events that it did for this revision.
    fn allows(&self, revision: i64, plan: &Plan) -> bool {
        if revision < self.from || revision > self.until {
            return true;
        }
        let delivered = self.events.get(&revision).map_or(&[][..], Vec::as_slice);
        plan.events.iter().filter(|event| self.interval.contains(event.key())).eq(delivered.iter().copied())
    }
}

fn coverage(record: &WatchRecord) -> Option<Coverage<'_>> {
    let (_, WatchMessage::Created { revision }) = record.messages.first()? else { return None };
    let from = if record.start_revision > 0 { record.start_revision } else { revision + 1 };
    let mut coverage = Coverage { interval: &record.interval, from, until: 0, events: BTreeMap::new() };
    for (_, message) in &record.messages {
        match message {
            WatchMessage::Events { events, more: false, .. } => {
                for event in events {
                    coverage.until = coverage.until.max(event.event.mod_revision());
                    coverage.events.entry(event.event.mod_revision()).or_default().push(&event.event);
                }
            }
            // Watches that received a revision in parts are not used.
            WatchMessage::Events { more: true, .. } => return None,
            WatchMessage::Progress { revision } => coverage.until = coverage.until.max(*revision),
            WatchMessage::Created { .. } | WatchMessage::Canceled { .. } => {}
        }
    }
    Some(coverage)
}

fn sightings(history: &History) -> BTreeMap<i64, Time> {
    let mut first: BTreeMap<i64, Time> = BTreeMap::new();
    for (time, message) in history.watches.iter().flat_map(|record| &record.messages) {
        if let WatchMessage::Events { events, .. } = message {
            for event in events {
                let seen = first.entry(event.event.mod_revision()).or_insert(*time);
                *seen = (*seen).min(*time);
            }
        }
    }
    let mut earliest = Time::MAX;
    for seen in first.values_mut().rev() {
        earliest = earliest.min(*seen);
        *seen = earliest;
    }
    first
}

/// When a client first saw this revision or a later one.
fn first_sight(history: &History, revision: i64) -> Time {
    let answers = history.operations.iter().filter_map(|operation| match &operation.outcome {
        Outcome::Done { revision: answered, .. } if *answered >= revision => Some(operation.end),
        _ => None,
    });
    let messages = history.watches.iter().flat_map(|record| &record.messages).filter_map(|(time, message)| {
        let shown = match message {
            WatchMessage::Created { revision } | WatchMessage::Progress { revision } => *revision,
            WatchMessage::Events { revision, .. } => *revision,
            WatchMessage::Canceled { .. } => 0,
        };
        (shown >= revision).then_some(*time)
    });
    answers.chain(messages).min().unwrap_or(Time::MAX)
}

/// When a client was first refused because the lease was gone.
fn first_refusal(history: &History, lease: i64) -> Time {
    // A lease that is missed before its grant has not ended.
    let grants = history.operations.iter().filter(|operation| operation.request.grants(lease));
    let granted = grants.map(|grant| grant.call).min().unwrap_or(0);
    let refused = history.operations.iter().filter(|operation| {
        operation.outcome == Outcome::Refused(super::StoreError::LeaseNotFound)
            && names_lease(&operation.request, lease)
    });
    refused.filter(|operation| operation.call > granted).map(|operation| operation.end).min().unwrap_or(Time::MAX)
}

fn names_lease(request: &Request, lease: i64) -> bool {
    let mut found = false;
    leases_of(request, &mut |named| found |= named == lease);
    found
}

fn leases_of(request: &Request, visit: &mut impl FnMut(i64)) {
    match request {
        Request::Put { lease: id, .. }
        | Request::LeaseGrant { id, .. }
        | Request::LeaseRevoke { id }
        | Request::LeaseKeepAlive { id } => visit(*id),
        Request::Txn { success, failure, .. } => {
            for request in success.iter().chain(failure) {
                leases_of(request, visit);
            }
        }
        Request::Delete(_) | Request::Range { .. } => {}
    }
}

/// Equal for two orders that placed the same operations and reached the same state.
fn digest(position: &Position) -> u64 {
    let mut hasher = DefaultHasher::new();
    position.model.hash(&mut hasher);
    position.placed_hash.hash(&mut hasher);
    hasher.finish()
}
