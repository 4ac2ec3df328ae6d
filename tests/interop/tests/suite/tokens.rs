//! Tokens at a member that was restarted, received a database, lags or was restored, compared with a member that
//! applied every entry. `KVORUM_TOKEN_SEED` and `KVORUM_TOKEN_ROUNDS` select the first seed and the number of troubles.

use std::path::Path;
use std::time::Duration;

use kvorum_api::kvorumpb::LogOutRequest;
use kvorum_api::kvorumpb::sessions_client::SessionsClient;
use kvorum_api::{EtcdError, etcdserverpb as pb};
use kvorum_interop::random::Random;
use kvorum_testkit::client::{key_range, put};
use kvorum_testkit::command;
use kvorum_testkit::network::{Flow, Network};
use kvorum_testkit::process::{Cluster, Member, Program};
use kvorum_testkit::wait::until;
use kvorum_testkit::{Client, Folder, run, tools};
use tonic::Request;

/// The leader, which nothing disturbs, and the member that has all the trouble.
const REFERENCE: usize = 0;
const TROUBLED: usize = 2;

const USERS: [&str; 3] = ["root", "ann", "bob"];

/// The deadline of `etcdctl`. A client that reaches it does not log in again.
const CLIENT_DEADLINE: Duration = Duration::from_secs(5);

/// With these, a few puts of [`VALUE_BYTES`] remove what an absent member needs from the log.
const SHORT_LOG: [&str; 5] = [
    "--snapshot-count=20",
    "--snapshot-catchup-entries=5",
    "--max-wals=1",
    "--max-snapshots=1",
    "--wal-segment-bytes=5000",
];
const VALUE_BYTES: usize = 500;

const TROUBLES: [Trouble; 5] = [Trouble::Lag, Trouble::Stop, Trouble::Kill, Trouble::Isolation, Trouble::Restore];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Trouble {
    Lag,
    Stop,
    Kill,
    /// For so long that it needs a database.
    Isolation,
    /// Another member is restored from a snapshot of the time before the changes.
    Restore,
}

#[derive(Clone, Copy, Debug)]
enum Change {
    Login(&'static str),
    Password(&'static str),
    /// The user is deleted and added again.
    Replacement(&'static str),
    DisableAndEnable,
    Put,
}

#[test]
fn members_agree_on_simple_tokens() {
    run(compare_members("--auth-token=simple"));
}

#[test]
fn members_agree_on_json_web_tokens() {
    let folder = Folder::new();
    std::fs::write(folder.join("key"), "a secret of the members").expect("the folder is writable");
    run(compare_members(&format!("--auth-token=jwt,sign-method=HS256,priv-key={},ttl=1h", folder.file("key"))));
}

#[test]
fn a_restart_revives_no_expired_token() {
    run(async {
        let Some(mut stage) = Stage::start(&["--auth-token=simple"], &["--auth-token-ttl=1"]).await else { return };
        stage.cluster.members[TROUBLED].stop();
        let token = log_in(&stage.reference, "ann").await;
        // Asking would renew the token, and a longer time does no harm.
        tokio::time::sleep(Duration::from_millis(1_100)).await;
        stage.cluster.members[TROUBLED].restart().expect("the member starts");
        assert!(!accepts(&stage.reference, &token).await);
        assert!(!accepts(&stage.cluster.client(TROUBLED), &token).await);
    });
}

/// It serves without waiting for a leader, and only its log has the login.
#[test]
fn a_single_member_revives_no_expired_token() {
    let server = tools::server_under_test();
    run(async {
        let flags = ["--auth-token-ttl=1", "--bcrypt-cost=4", "--backend-batch-interval=1h"];
        let mut member = Member::start(&server, &flags).expect("the member starts");
        add_user(&member.client(), "root", "").await;
        member.client().auth().auth_enable(pb::AuthEnableRequest {}).await.expect("root exists");
        let token = log_in(&member.client(), "root").await;
        member.kill();
        tokio::time::sleep(Duration::from_millis(1_100)).await;
        member.restart().expect("the member starts");
        assert!(!accepts(&member.client(), &token).await);
    });
}

/// The member of etcd must survive the entry, and is the one that still accepts the token.
#[test]
fn a_logout_ends_one_token_at_all_members_of_kvorum() {
    let Some(etcd) = tools::or_skip(tools::etcd()) else { return };
    let kvorum = Program::new("kvorum", &tools::kvorum());
    run(async {
        let cluster = Cluster::bootstrap(&[&kvorum, &kvorum, &Program::new("etcd", &etcd)], &["--bcrypt-cost=4"]).await;
        let first = cluster.client(0);
        add_user(&first, "root", "").await;
        first.auth().auth_enable(pb::AuthEnableRequest {}).await.expect("root exists");
        let ended = log_in(&first, "root").await;
        let other = log_in(&first, "root").await;
        let acceptance = async |member| {
            let client = cluster.client(member);
            client.kv().put(as_user(put("key", ""), &other)).await.expect("the other token stays valid");
            accepts(&client, &ended).await
        };
        assert_eq!([acceptance(0).await, acceptance(1).await, acceptance(2).await], [true; 3]);

        let mut sessions = SessionsClient::new(first.channel());
        sessions.log_out(as_user(LogOutRequest {}, &ended)).await.expect("a simple token can be ended");
        assert!(!accepts(&first, &ended).await);
        assert_eq!([acceptance(1).await, acceptance(2).await], [false, true]);
    });
}

#[test]
fn a_member_that_lags_shows_no_later_write_to_a_token_that_was_logged_out() {
    run(async {
        let Some(stage) = Stage::start(&["--auth-token=simple"], &[]).await else { return };
        let [leader, follower] = [REFERENCE, TROUBLED].map(|member| stage.cluster.client(member));
        let [ended, other] = [log_in(&leader, "root").await, log_in(&leader, "root").await];
        assert!(accepts(&follower, &ended).await);

        stage.network.set(REFERENCE, TROUBLED, Flow::Delayed(Duration::from_millis(500)));
        let mut sessions = SessionsClient::new(leader.channel());
        sessions.log_out(as_user(LogOutRequest {}, &ended)).await.expect("a simple token can be ended");
        leader.kv().put(as_user(put("key", "secret"), &other)).await.expect("the other token stays valid");

        let read = follower.kv().range(as_user(key_range("key"), &ended)).await;
        assert_eq!(read.expect_err("the token has ended").message(), EtcdError::InvalidAuthToken.text());
    });
}

async fn compare_members(kind: &str) {
    let Some(mut stage) = Stage::start(&[kind], &SHORT_LOG).await else { return };
    let first = tools::number("KVORUM_TOKEN_SEED").unwrap_or(1);
    let rounds = tools::number("KVORUM_TOKEN_ROUNDS").unwrap_or(15);
    for seed in first..first + rounds {
        let mut random = Random::new(seed);
        let trouble = TROUBLES[seed as usize % TROUBLES.len()];
        println!("seed {seed}: {trouble:?}");
        stage.log_in(random.pick(&USERS)).await;
        stage.change(&mut random).await;
        stage.suffer(trouble, &mut random).await;
    }
}

struct Stage {
    cluster: Cluster,
    network: Network,
    server: std::path::PathBuf,
    /// The flags that a restored member needs too.
    token_flags: Vec<String>,
    reference: Client,
    /// Every token that was issued.
    tokens: Vec<String>,
}

impl Stage {
    async fn start(token_flags: &[&str], more_flags: &[&str]) -> Option<Stage> {
        let server = tools::server_under_test();
        let token_flags = [token_flags, &["--bcrypt-cost=4"]].concat();
        let flags = [&token_flags, more_flags, &["--unsafe-no-fsync"]].concat();
        let relay = |members: &mut [Member]| Network::between(members).expect("the relays start");
        let (cluster, network) = Cluster::bootstrap_with(&[&Program::new("member", &server); 3], &flags, relay).await;
        cluster.move_leader(REFERENCE).await;
        let reference = cluster.client(REFERENCE);
        for user in USERS {
            add_user(&reference, user, "").await;
        }
        reference.auth().auth_enable(pb::AuthEnableRequest {}).await.expect("root exists");
        let token_flags = token_flags.iter().map(ToString::to_string).collect();
        Some(Stage { cluster, network, server, token_flags, reference, tokens: Vec::new() })
    }

    async fn suffer(&mut self, trouble: Trouble, random: &mut Random) {
        self.wait_until_caught_up().await;
        match trouble {
            Trouble::Lag => return self.lag(random).await,
            Trouble::Restore => return self.restore(random).await,
            Trouble::Stop => drop(self.cluster.members[TROUBLED].stop()),
            Trouble::Kill => self.cluster.members[TROUBLED].kill(),
            Trouble::Isolation => self.network.set_boundary(&[TROUBLED], Flow::Cut, Flow::Cut),
        }
        if trouble == Trouble::Isolation || random.chance(50) {
            self.change(random).await;
        }
        if trouble == Trouble::Isolation {
            self.write_until_log_is_replaced().await;
            self.network.heal();
        } else {
            self.cluster.members[TROUBLED].restart().expect("the member starts");
        }
        self.compare().await;
    }

    async fn write_until_log_is_replaced(&mut self) {
        let root = self.log_in("root").await;
        let folder = self.cluster.members[REFERENCE].folder().join("data/member/wal");
        let files = std::fs::read_dir(folder).expect("the log exists").flatten().map(|file| file.path());
        let segments: Vec<_> = files.filter(|file| file.extension().is_some_and(|kind| kind == "wal")).collect();
        until("the present segments of the log are removed", async || {
            let request = as_user(put("key", [0; VALUE_BYTES]), &root);
            self.reference.kv().put(request).await.expect("root may write");
            segments.iter().find(|segment| segment.exists()).map_or(Ok(()), |segment| Err(format!("{segment:?}")))
        })
        .await;
    }

    /// Presents a new token to the member before the entry of its login.
    async fn lag(&mut self, random: &mut Random) {
        self.network.set(REFERENCE, TROUBLED, Flow::Delayed(Duration::from_millis(200)));
        self.change(random).await;
        let token = self.log_in(random.pick(&USERS)).await;
        assert!(accepts(&self.cluster.client(TROUBLED), &token).await, "a member that lags refuses a new token");
        self.network.heal();
        self.compare().await;
    }

    async fn restore(&mut self, random: &mut Random) {
        let mut restored = Member::prepare(&self.server, &[]);
        restored.set_flags(self.token_flags.clone());
        let snapshot = restored.folder().join("snapshot.db");
        let before = self.tokens.len();
        let mut save = command::kvorumctl();
        save.args(["--endpoints", self.cluster.members[REFERENCE].url(), "--user=root:root", "snapshot", "save"]);
        tools::run(save.arg(&snapshot)).expect("a snapshot is saved");
        let refused = self.refused_by_reference().await;
        self.change(random).await;
        restore(&snapshot, &mut restored);
        for (number, token) in self.tokens.iter().enumerate() {
            let is_accepted = accepts(&restored.client(), token).await;
            assert!(!(is_accepted && number < before && refused[number]), "a restore revives token {number}");
        }
        assert!(accepts(&restored.client(), &log_in(&restored.client(), "ann").await).await);
    }

    /// Makes no entry, which would tell the member where the log ends.
    async fn compare(&self) {
        self.wait_until_caught_up().await;
        let troubled = self.cluster.client(TROUBLED);
        for (number, is_refused) in self.refused_by_reference().await.into_iter().enumerate() {
            let is_accepted = accepts(&troubled, &self.tokens[number]).await;
            assert!(!(is_accepted && is_refused), "token {number} is accepted, but the leader refuses it");
        }
    }

    async fn refused_by_reference(&self) -> Vec<bool> {
        let mut refused = Vec::new();
        for token in &self.tokens {
            refused.push(!accepts(&self.reference, token).await);
        }
        refused
    }

    /// A login begins with a linearizable read, and one with a wrong password makes no entry.
    async fn wait_until_caught_up(&self) {
        let login = pb::AuthenticateRequest { name: "root".into(), password: "wrong".into() };
        until("the member catches up", async || {
            match self.cluster.client(TROUBLED).auth().authenticate(login.clone()).await {
                Err(status) if status.message() != EtcdError::AuthFailed.text() => Err(status),
                _ => Ok(()),
            }
        })
        .await;
    }

    async fn change(&mut self, random: &mut Random) {
        for _ in 0..random.below(5) {
            let user = random.pick(&USERS[1..]);
            let login = Change::Login(user);
            let changes = [
                login,
                login,
                Change::Password(user),
                Change::Replacement(user),
                Change::DisableAndEnable,
                Change::Put,
            ];
            let change = random.pick(&changes);
            println!("  {change:?}");
            self.make(change).await;
        }
    }

    async fn make(&mut self, change: Change) {
        let root = self.log_in("root").await;
        let mut auth = self.reference.auth();
        match change {
            Change::Login(user) => drop(self.log_in(user).await),
            Change::Password(user) => {
                let request = pb::AuthUserChangePasswordRequest {
                    name: user.into(),
                    password: user.into(),
                    ..Default::default()
                };
                auth.user_change_password(as_user(request, &root)).await.expect("root may change passwords");
            }
            Change::Replacement(user) => {
                let request = pb::AuthUserDeleteRequest { name: user.into() };
                auth.user_delete(as_user(request, &root)).await.expect("root may delete users");
                add_user(&self.reference, user, &root).await;
            }
            Change::DisableAndEnable => {
                auth.auth_disable(as_user(pb::AuthDisableRequest {}, &root)).await.expect("root may disable it");
                auth.auth_enable(pb::AuthEnableRequest {}).await.expect("root exists");
            }
            Change::Put => drop(self.reference.kv().put(as_user(put("key", ""), &root)).await.expect("root may write")),
        }
    }

    async fn log_in(&mut self, user: &str) -> String {
        let token = log_in(&self.reference, user).await;
        self.tokens.push(token.clone());
        token
    }
}

fn restore(snapshot: &Path, member: &mut Member) {
    let mut restore = command::kvorumutl();
    restore.args(["snapshot", "restore"]).arg(snapshot).args(["--data-dir", &member.folder().file("data")]);
    restore.args(["--initial-advertise-peer-urls", member.peer_url()]);
    tools::run(restore.arg(format!("--initial-cluster=default={}", member.peer_url()))).expect("it is restored");
    member.restart().expect("the restored member starts");
}

/// The user's password is its name, and its role is root.
async fn add_user(client: &Client, user: &str, token: &str) {
    let add = pb::AuthUserAddRequest { name: user.into(), password: user.into(), ..Default::default() };
    client.auth().user_add(as_user(add, token)).await.expect("the user is new");
    let grant = pb::AuthUserGrantRoleRequest { user: user.into(), role: "root".into() };
    client.auth().user_grant_role(as_user(grant, token)).await.expect("the user exists");
}

async fn log_in(client: &Client, user: &str) -> String {
    let login = pb::AuthenticateRequest { name: user.into(), password: user.into() };
    client.auth().authenticate(login).await.expect("the user logs in").into_inner().token
}

/// Whether the member answers a read from its own data. Any other answer must make the client log in again.
async fn accepts(client: &Client, token: &str) -> bool {
    let read = as_user(pb::RangeRequest { serializable: true, ..key_range("key") }, token);
    let answer = tokio::time::timeout(CLIENT_DEADLINE, client.kv().range(read)).await;
    let Err(status) = answer.expect("a token is accepted or refused at once") else { return true };
    let refusals = [EtcdError::InvalidAuthToken.text(), EtcdError::AuthOldRevision.text()];
    assert!(refusals.contains(&status.message()), "{status}");
    false
}

fn as_user<T>(message: T, token: &str) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("token", token.parse().expect("a token is text"));
    request
}
