//! A connection to one member, for commands that ask each member by itself and must not wait for one that cannot
//! answer.

use std::time::Duration;

use bytes::Bytes;
use kvorum_api::GrpcMethod;
use kvorum_client::transport::{BoxFuture, CallHead, Failure as CallFailure, Http2, ReceiveHalf, SendHalf};
use kvorum_client::{Client, Config, Connection, Error, EtcdError, Transport};

use super::global::Settings;
use super::session;
use crate::command::{EXIT_BAD_ARGUMENTS, Failure};

/// The longest pause between attempts to connect.
const RECONNECT_PAUSE_MAX: Duration = Duration::from_millis(300);

/// How often a connection is checked for a failure.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

pub struct Line {
    transport: Http2,
    pub client: Client,
}

impl Line {
    /// If the member is a learner, a login goes to `voters`.
    pub fn open(config: Config, voters: &Voters) -> Result<Self, Failure> {
        let config = config.backoff(RECONNECT_PAUSE_MAX / 4, RECONNECT_PAUSE_MAX);
        let transport = start(&config)?;
        let connection = Connection::over(Route { member: transport.clone(), voters: voters.clone() }, config);
        Ok(Self { client: Client::over(&connection), transport })
    }

    /// Fails with the first attempt to connect. A call would repeat those until its timeout.
    pub async fn connected(&self) -> Result<(), String> {
        tokio::select! {
            biased;
            ready = self.transport.ready() => ready.map_err(|failure| failure.text),
            reason = self.lost() => Err(reason),
        }
    }

    /// Completes with the reason once there is no connection.
    pub async fn lost(&self) -> String {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            if let Some(failure) = self.transport.failure() {
                return failure.text;
            }
        }
    }
}

/// Where the lines of learners log in: a learner takes no login, but the token of one at a voter. Empty without a
/// password.
#[derive(Clone, Default)]
pub struct Voters(Option<Http2>);

impl Voters {
    /// At first, any of `--endpoints` may be one.
    pub fn among_endpoints(settings: &Settings) -> Result<Self, Failure> {
        let config = settings.config()?;
        Ok(Self(settings.logs_in().then(|| start(&config)).transpose()?))
    }

    /// Uses the endpoints of these clients from now on, unless there are none.
    pub fn replace<'a>(&self, clients: impl Iterator<Item = &'a Client>) {
        let endpoints: Vec<String> = clients.flat_map(|client| client.connection().endpoints()).collect();
        if let Some(voters) = self.0.as_ref().filter(|_| !endpoints.is_empty()) {
            // It fails for https:// if --endpoints need no TLS. Those stay then.
            drop(voters.set_endpoints(&endpoints));
        }
    }
}

fn start(config: &Config) -> Result<Http2, Failure> {
    Http2::start(config).map_err(|error| session::failure(EXIT_BAD_ARGUMENTS, &error))
}

struct Route {
    member: Http2,
    voters: Voters,
}

impl Transport for Route {
    fn unary(&self, head: CallHead, message: Bytes) -> BoxFuture<'static, Result<Bytes, CallFailure>> {
        let answer = self.member.unary(head.clone(), message.clone());
        let is_login = head.path == GrpcMethod::Authenticate.path();
        let Some(voters) = self.voters.0.clone().filter(|_| is_login) else { return answer };
        Box::pin(async move {
            match answer.await {
                Err(failure) if Error::from(failure.clone()).is(EtcdError::NotSupportedForLearner) => {
                    voters.unary(head, message).await
                }
                answer => answer,
            }
        })
    }

    fn stream(
        &self,
        head: CallHead,
    ) -> BoxFuture<'static, Result<(Box<dyn SendHalf>, Box<dyn ReceiveHalf>), CallFailure>> {
        self.member.stream(head)
    }

    fn ready(&self) -> BoxFuture<'static, Result<(), CallFailure>> {
        self.member.ready()
    }

    fn trouble(&self) -> String {
        self.member.trouble()
    }

    fn endpoints(&self) -> Vec<String> {
        self.member.endpoints()
    }

    fn set_endpoints(&self, endpoints: &[String]) -> Result<(), Error> {
        self.member.set_endpoints(endpoints)
    }
}
