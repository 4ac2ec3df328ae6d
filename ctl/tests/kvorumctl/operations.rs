//! The commands that look at a whole cluster, against member processes of Kvorum and of etcd.

/// A test with each server. `$case` takes the [`Program`].
macro_rules! with_each_server {
    ($($(#[$attribute:meta])* $case:ident),* $(,)?) => {$(
        mod $case {
            use kvorum_testkit::process::Program;
            use kvorum_testkit::{tools, wait};

            #[test]
            $(#[$attribute])*
            fn kvorum() {
                wait::run(super::$case(Program::new("m", &tools::kvorum())));
            }

            #[test]
            #[ignore = "needs etcd"]
            fn etcd() {
                let Some(etcd) = tools::or_skip(tools::etcd()) else { return };
                wait::run(super::$case(Program::new("m", &etcd)));
            }

            #[test]
            #[ignore = "needs etcd 3.4"]
            fn etcd_34() {
                let Some(etcd) = tools::or_skip(tools::etcd_34()) else { return };
                wait::run(super::$case(Program::new("m", &etcd)));
            }
        }
    )*};
}

mod backup;
mod bundle;
mod everyday;
mod guards;
mod misconfigurations;
mod names;
mod one_url;
mod replace;
mod required_auth;
mod restart;
mod retire;
mod start;

use std::process::Command;

use kvorum_api::etcdserverpb as pb;
use kvorum_testkit::Folder;
use kvorum_testkit::command::{Outcome, finish, kvorumctl};
use kvorum_testkit::network::Network;
use kvorum_testkit::process::{Cluster, Program};

use super::server::{RunningCommand, words};

/// For commands that must wait out a member which answers nothing.
const SILENCE_TIMEOUT: &str = "--command-timeout=10s";

/// A cluster with the members `m-1`, `m-2` and so on, and an operator who has all their endpoints.
struct Site {
    cluster: Cluster,
    endpoints: String,
    home: Folder,
    /// Empty without authentication.
    user: &'static str,
}

impl Site {
    async fn start(program: &Program, size: usize, flags: &[&str]) -> Self {
        Self::of(Cluster::bootstrap(&vec![program; size], flags).await)
    }

    /// Three members, of which the first leads.
    async fn with_network(program: &Program) -> (Self, Network) {
        let relays = |members: &mut [_]| Network::between(members).expect("the relays start");
        let (cluster, network) = Cluster::bootstrap_with(&[program; 3], &[], relays).await;
        cluster.move_leader(0).await;
        (Self::of(cluster), network)
    }

    fn of(cluster: Cluster) -> Self {
        Self { endpoints: cluster.urls().join(","), cluster, home: Folder::new(), user: "" }
    }

    fn command(&self, line: &str) -> Command {
        let mut command = kvorumctl();
        command.env("KVORUMCTL_ENDPOINTS", &self.endpoints).env("KVORUMCTL_USER", self.user);
        command.env("XDG_STATE_HOME", self.home.path()).current_dir(&self.home).args(words(line));
        command
    }

    fn run(&self, line: &str) -> Outcome {
        finish(self.command(line), "")
    }

    /// Starts a command, and returns once it has printed this to standard error. A command that waits for one of its
    /// timeouts meanwhile fails the test, which is less patient.
    fn spawn_until(&self, line: &str, text: &str) -> RunningCommand {
        let command = RunningCommand::start(self.command(line));
        command.skip_errors_until(text);
        command
    }

    fn enable_authentication(&mut self) {
        for line in ["user add root:planted-password", "role add root", "user grant-role root root", "auth enable"] {
            self.run(line).check(0, &[]);
        }
        self.user = "root:planted-password";
    }

    async fn raise_corrupt(&self, member_id: u64) {
        let action = pb::alarm_request::AlarmAction::Activate.into();
        let request = pb::AlarmRequest { action, member_id, alarm: pb::AlarmType::Corrupt.into() };
        self.cluster.client(0).maintenance().alarm(request).await.expect("the alarm is raised");
    }
}
