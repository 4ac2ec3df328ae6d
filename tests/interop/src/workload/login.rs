//! The token that all clients of a workload share, so that one member issues it and the others get it, also those that
//! lag.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use kvorum_api::{EtcdError, etcdserverpb as pb};
use kvorum_testkit::client::key_range;
use pb::auth_client::AuthClient;
use pb::kv_client::KvClient;
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Status};

pub const USER: &str = "root";
pub const PASSWORD: &str = "secret";

/// How often each member is asked whether it accepts the token, and how long an answer may take.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
const PATIENCE: Duration = Duration::from_secs(2);

/// A connection to a member, whose calls present the newest token if there is one.
pub type Connection = InterceptedService<Channel, Login>;

#[derive(Clone, Default)]
pub struct Login(Arc<Mutex<Tokens>>);

#[derive(Default)]
struct Tokens {
    /// The oldest first.
    issued: Vec<AsciiMetadataValue>,
    /// So many of them were issued before a change of the password.
    ended: usize,
}

impl Interceptor for Login {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(token) = self.tokens().issued.last() {
            request.metadata_mut().insert("token", token.clone());
        }
        Ok(request)
    }
}

impl Login {
    pub fn connect(&self, channel: Channel) -> Connection {
        InterceptedService::new(channel, self.clone())
    }

    /// Adds the user, enables authentication and logs in. After an error it may be called again.
    pub async fn enable(&self, channel: &Channel) -> Result<(), Status> {
        let mut auth = AuthClient::new(channel.clone());
        let add = pb::AuthUserAddRequest { name: USER.into(), password: PASSWORD.into(), ..Default::default() };
        // The login fails unless each of these has succeeded once.
        drop(auth.user_add(add).await);
        drop(auth.user_grant_role(pb::AuthUserGrantRoleRequest { user: USER.into(), role: "root".into() }).await);
        drop(auth.auth_enable(pb::AuthEnableRequest {}).await);
        self.log_in(channel).await
    }

    /// Logs in again whenever a member refuses the token, at one member after another. Never returns.
    pub async fn keep_valid(self, channels: Vec<Channel>) {
        let login = &self;
        let channels = &channels;
        let check = |channel| async move {
            for issuer in channels.iter().cycle() {
                tokio::time::sleep(CHECK_INTERVAL).await;
                let token = login.tokens().issued.last().cloned().expect("authentication is enabled");
                if let Ok(Ok(false)) = tokio::time::timeout(PATIENCE, accepts(channel, token)).await {
                    drop(tokio::time::timeout(PATIENCE, login.log_in(issuer)).await);
                }
            }
        };
        join_all(channels.iter().map(check)).await;
    }

    /// Sets the same password again, which ends all tokens.
    pub async fn change_password(&self, connection: Connection) -> Result<(), Status> {
        let issued = self.tokens().issued.len();
        let change =
            pb::AuthUserChangePasswordRequest { name: USER.into(), password: PASSWORD.into(), ..Default::default() };
        AuthClient::new(connection).user_change_password(change).await?;
        self.tokens().ended = issued;
        Ok(())
    }

    /// Checks that a member which has caught up refuses every token that a change of the password has ended.
    pub async fn check_ended_tokens(&self, channel: &Channel) -> Result<(), String> {
        let ended = {
            let tokens = self.tokens();
            tokens.issued[..tokens.ended].to_vec()
        };
        for token in ended {
            if accepts(channel, token.clone()).await.map_err(|status| status.to_string())? {
                return Err(format!("it accepts the token {token:?}, which a change of the password has ended"));
            }
        }
        Ok(())
    }

    async fn log_in(&self, channel: &Channel) -> Result<(), Status> {
        let login = pb::AuthenticateRequest { name: USER.into(), password: PASSWORD.into() };
        let token = AuthClient::new(channel.clone()).authenticate(login).await?.into_inner().token;
        self.tokens().issued.push(token.parse().expect("a token is text"));
        Ok(())
    }

    fn tokens(&self) -> MutexGuard<'_, Tokens> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn accepts(channel: &Channel, token: AsciiMetadataValue) -> Result<bool, Status> {
    let mut read = Request::new(pb::RangeRequest { serializable: true, ..key_range("k") });
    read.metadata_mut().insert("token", token);
    match KvClient::new(channel.clone()).range(read).await {
        Ok(_) => Ok(true),
        Err(status) if status.message() == EtcdError::InvalidAuthToken.text() => Ok(false),
        Err(status) => Err(status),
    }
}
