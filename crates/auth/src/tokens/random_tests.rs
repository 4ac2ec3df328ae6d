//! Members with real stores lag, restart and receive databases at random. Each answer about a token is compared with
//! that of a member that applies every entry at once.

use std::pin::pin;
use std::task::{Context, Poll, Waker};

use kvorum_api::etcdserverpb::{self as pb, InternalRaftRequest};
use kvorum_api::{MemberId, Term};
use kvorum_base::random::{Random, mix};
use kvorum_store::memory::MemoryBackend;
use kvorum_store::{Backend, Effects, Position, ReplyTo, StoreConfig, Writer};

use super::*;

const SEEDS: u64 = 300;
const STEPS: usize = 200;
const TTL_MILLISECONDS: u64 = 10_000;
const USERS: [&str; 3] = ["root", "ann", "bob"];

struct Member {
    backend: Arc<MemoryBackend>,
    writer: Writer,
    tokens: Arc<SimpleTokens>,
    is_running: bool,
    /// It has applied every later entry while it was serving.
    complete_since: u64,
}

impl Member {
    fn start(backend: Arc<MemoryBackend>, now: u64, log: &[InternalRaftRequest]) -> Self {
        let config = StoreConfig {
            member_id: MemberId(1),
            value_budget_bytes: 0,
            quota_bytes: None,
            lease_ttl_seconds_min: 1,
            lease_checkpoint_persist: false,
            learners_max: 1,
        };
        let (writer, _, _) = kvorum_store::open(config, Arc::clone(&backend) as _).expect("the backend is whole");
        let tokens = Arc::new(SimpleTokens::new(Duration::from_millis(TTL_MILLISECONDS), u64::MAX));
        let mut member = Self { backend, writer, tokens, is_running: true, complete_since: log.len() as u64 };
        member.apply(now, log);
        member.tokens.record_serving(member.position().index);
        member
    }

    fn position(&self) -> StorePosition {
        StorePosition::of(&self.writer.reader())
    }

    /// Applies the entries that it lacks, as one batch.
    fn apply(&mut self, now: u64, log: &[InternalRaftRequest]) {
        let applied = self.position().index.0 as usize;
        let mut effects = Effects::default();
        for (index, request) in (1..).zip(log).skip(applied) {
            let outcome = self.writer.apply(
                Position { index: LogIndex(index), term: Term(1) },
                request,
                ReplyTo::Nobody,
                &mut effects,
            );
            // A login while authentication is disabled is refused, for example.
            drop(outcome.expect("the entry can be applied"));
        }
        if applied < log.len() {
            self.tokens.record_applied(MemberTime::from_millis(now), self.position(), effects.tokens);
        }
    }

    fn commit(&mut self) {
        if let Some(batch) = self.writer.take_commit() {
            self.backend.commit(&batch).expect("memory does not fail");
        }
    }

    fn install(&mut self, database: &MemoryBackend) {
        let switch = || {
            self.backend.replace(database);
            Ok(())
        };
        self.writer.restore(database, switch).expect("the database is whole");
        self.tokens.record_installed(self.position());
        self.complete_since = self.position().index.0;
    }

    /// The auth revision with which it accepts the token.
    fn answer(&mut self, now: u64, token: &str, log: &[InternalRaftRequest]) -> Option<u64> {
        let tokens = Arc::clone(&self.tokens);
        let catch_up = async {
            self.apply(now, log);
            Some(self.position().index)
        };
        match pin!(tokens.verify(MemberTime::from_millis(now), token, catch_up))
            .poll(&mut Context::from_waker(Waker::noop()))
        {
            Poll::Ready(session) => tokens.confirm(MemberTime::from_millis(now), &*session.ok()?),
            Poll::Pending => panic!("the member has all entries, and still waits for {token}"),
        }
    }
}

struct World {
    random: Random,
    now: u64,
    log: Vec<InternalRaftRequest>,
    reference: Member,
    member: Member,
    /// The time and the index of each login.
    logins: Vec<(u64, u64)>,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut log: Vec<_> = USERS.map(add_user).into();
        let grant = pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
        log.push(InternalRaftRequest { auth_user_grant_role: Some(grant), ..Default::default() });
        log.push(enable());
        let [reference, member] = [(); 2].map(|()| Member::start(Arc::default(), 0, &log));
        Self { random: Random::new(mix(seed)), now: 0, log, reference, member, logins: Vec::new() }
    }

    fn step(&mut self) -> Result<(), String> {
        match self.random.below(12) {
            0..=3 => self.append(),
            4 if !self.member.is_running => {
                self.member = Member::start(Arc::clone(&self.member.backend), self.now, &self.log);
            }
            // Each member counts the time to live from when it applies the login, so none lags while time passes.
            5 => {
                if self.member.is_running {
                    self.member.apply(self.now, &self.log);
                }
                self.now += 1_000 * self.random.below(8);
            }
            _ if !self.member.is_running => {}
            4 => self.member.is_running = self.random.chance(500),
            6 => self.member.commit(),
            7 => self.member.apply(self.now, &self.log[..self.random.between(0, self.log.len() as u64) as usize]),
            8 => {
                self.reference.commit();
                self.member.install(&self.reference.backend);
            }
            _ => return self.present(),
        }
        Ok(())
    }

    fn append(&mut self) {
        let name = *self.random.pick(&USERS[1..]).expect("there are users");
        let mut request = InternalRaftRequest::default();
        match self.random.below(12) {
            0 => {
                let change = pb::AuthUserChangePasswordRequest { name: name.into(), ..Default::default() };
                request.auth_user_change_password = Some(change);
            }
            1 => request.auth_user_delete = Some(pb::AuthUserDeleteRequest { name: name.into() }),
            2 => request.auth_disable = Some(pb::AuthDisableRequest {}),
            3 | 4 => request = add_user(name),
            5 | 6 => request = enable(),
            _ => {
                let login = pb::InternalAuthenticateRequest {
                    name: name.into(),
                    simple_token: "t".into(),
                    ..Default::default()
                };
                request.authenticate = Some(login);
                self.logins.push((self.now, self.log.len() as u64 + 1));
            }
        }
        request.header = Some(pb::RequestHeader { username: "root".into(), ..Default::default() });
        self.log.push(request);
        self.reference.apply(self.now, &self.log);
    }

    fn present(&mut self) -> Result<(), String> {
        let recent = &self.logins[self.logins.len().saturating_sub(5)..];
        // As after a restore, some tokens name entries that do not exist.
        let beyond = (self.now, self.log.len() as u64 + self.random.between(1, 3));
        let (issued_at, index) = *self.random.pick(&[recent, &[beyond]].concat()).expect("there is one");
        let token = format!("t.{}", index - 1);
        let answer = self.member.answer(self.now, &token, &self.log);
        let expected = self.reference.answer(self.now, &token, &self.log);
        let must_be_known = index > self.member.complete_since && self.now < issued_at + TTL_MILLISECONDS;
        // A member that lags may accept an ended token, but with an auth revision that the store then refuses.
        let is_outdated = |revision| {
            self.member.position().index < LogIndex(self.log.len() as u64)
                && revision != self.reference.position().auth_revision
        };
        match (answer, expected) {
            (Some(revision), None) if !is_outdated(revision) => Err(format!("{token} is accepted after its end")),
            (None, Some(_)) if must_be_known => Err(format!("{token} is refused, although it is valid")),
            _ => Ok(()),
        }
    }
}

fn add_user(name: &str) -> InternalRaftRequest {
    let add = pb::AuthUserAddRequest { name: name.into(), hashed_password: "aGFzaA==".into(), ..Default::default() };
    InternalRaftRequest { auth_user_add: Some(add), ..Default::default() }
}

fn enable() -> InternalRaftRequest {
    InternalRaftRequest { auth_enable: Some(pb::AuthEnableRequest {}), ..Default::default() }
}

#[test]
fn a_member_accepts_no_token_that_one_with_every_entry_refuses() {
    for seed in 0..SEEDS {
        let mut world = World::new(seed);
        for step in 0..STEPS {
            world.step().unwrap_or_else(|violation| panic!("seed {seed}, step {step}: {violation}"));
        }
    }
}
