//! Tells the page whose rights it has, which a member's page learns from the login. The page only uses this to offer
//! what will work: the cluster decides about each call.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kvorum_api::GrpcMethod;
use kvorum_api::kvorumpb::SlowRequestsRequest;
use kvorum_client::{Auth, ErrorKind, EtcdError, Result};
use kvorum_net::certificate::CertificateFields;
use serde_json::{Value, json};

use super::cluster::Cluster;
use super::etcd::ask;
use crate::command::Parsed;
use crate::ctl::global::{Credentials, Settings};

/// How long the page waits for a leader that the member it shows does not know.
const LEADER_PATIENCE: Duration = Duration::from_secs(2);

/// A description may need a login, which takes long on a busy member.
const CALL_TIME_MIN: Duration = Duration::from_secs(10);

pub struct Account {
    /// Empty if it is not known.
    pub user: String,
    /// What the commands that the page offers need in order to reach the same cluster.
    variables: Value,
}

impl Account {
    pub fn new(settings: &Settings, command_line: &Parsed) -> Self {
        let user = match &settings.credentials {
            Credentials::Password { user, .. } => Some(user.clone()),
            Credentials::Token(token) => user_of_token(token),
            Credentials::None => common_name(&settings.tls.certificate),
        };
        let variables = settings.connection_variables(command_line).into_iter().collect();
        Self { user: user.unwrap_or_default(), variables }
    }

    /// The fields of `session` in the page's `api.js`.
    pub async fn describe(&self, cluster: &Cluster) -> Result<Value> {
        let cluster = cluster.with_timeout(cluster.timeout().max(CALL_TIME_MIN));
        let (home, status) = cluster.home().await?;
        let request = SlowRequestsRequest { limit: 1, only_this_member: true, ..SlowRequestsRequest::default() };
        let diagnostics = ask::<()>(&home, GrpcMethod::SlowRequests, &request).await;
        let patience = if status.is_ok_and(|status| status.leader == 0) { LEADER_PATIENCE } else { cluster.timeout() };
        let (roles, is_provisional) = match self.roles(&Auth::new(&cluster.led.with_timeout(patience))).await {
            Err(error) if error.is_transient() => (None, true),
            roles => (roles?, false),
        };
        Ok(json!({
            "required": roles.is_some(),
            "isRoot": roles.as_ref().is_none_or(|roles| roles.iter().any(|role| role == "root")),
            "roles": roles.unwrap_or_default(),
            "isProvisional": is_provisional,
            "hasDiagnostics": !diagnostics.is_err_and(|error| error.kind() == ErrorKind::Unimplemented),
            "tool": {
                "user": if self.user.is_empty() { "the token's user" } else { &self.user },
                "endpoints": cluster.led.endpoints(),
                "variables": self.variables,
            },
        }))
    }

    /// `None` if the cluster has no authentication.
    async fn roles(&self, auth: &Auth) -> Result<Option<Vec<String>>> {
        let is_enabled = match auth.status().await {
            Ok(status) => status.enabled,
            // etcd 3.4 lacks the call, and tells only when somebody tries to log in.
            Err(error) if error.kind() == ErrorKind::Unimplemented => match auth.authenticate("", "").await {
                Err(error) if error.is_transient() => return Err(error),
                outcome => !outcome.is_err_and(|error| error.is(EtcdError::AuthNotEnabled)),
            },
            // etcd 3.5 and 3.6 tell only administrators.
            Err(error) if error.is(EtcdError::PermissionDenied) => true,
            Err(error) => return Err(error),
        };
        if !is_enabled {
            return Ok(None);
        }
        if !self.user.is_empty() {
            return Ok(Some(auth.user(&self.user).await?.roles));
        }
        match auth.users().await {
            Ok(_) => Ok(Some(vec!["root".to_owned()])),
            Err(error) if error.is(EtcdError::PermissionDenied) => Ok(Some(Vec::new())),
            Err(error) => Err(error),
        }
    }
}

/// The name in a JSON Web Token.
fn user_of_token(token: &str) -> Option<String> {
    let claims: Value = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?).ok()?;
    claims["username"].as_str().map(str::to_owned)
}

fn common_name(certificate_file: &str) -> Option<String> {
    let chain = kvorum_net::identity::chain(&std::fs::read(certificate_file).ok()?).ok()?;
    Some(CertificateFields::parse(chain.first()?).ok()?.common_name)
}
