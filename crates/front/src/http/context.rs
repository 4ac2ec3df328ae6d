//! What the requests of one connection share, and which of them it may make.

use std::borrow::Cow;
use std::rc::Rc;

use http::request::Parts;
use http::{Method, Response, StatusCode};
use kvorum_admission::Account;
use kvorum_api::GrpcMethod;
use kvorum_auth::Credentials;
use kvorum_gateway::routes;
use kvorum_net::pages::failure;
use kvorum_telemetry::activity::failures;

use super::body::ResponseBody;
use super::shared_stream::SharedStream;
use crate::dispatch::Dispatcher;
use crate::transport::{
    Admission, Arrival, ConnectionConfig, ConnectionInfo, NOT_LISTED, NOT_LOGGED_IN, PortContent, Status,
};
use crate::turning_away::ignores_request;

/// What the requests of one connection share.
#[derive(Clone)]
pub struct HttpContext {
    pub dispatcher: Rc<Dispatcher>,
    pub config: Rc<ConnectionConfig>,
    pub info: Rc<ConnectionInfo>,
    pub account: Rc<Account>,
    /// The stream of an HTTP/1.1 connection. HTTP/2 reports by itself that a client cancels a call.
    pub client: Option<SharedStream>,
}

impl HttpContext {
    pub fn admission<'a>(&self, head: &'a Parts) -> Admission<'a> {
        let ConnectionInfo { is_secure, has_certificate, local_port, .. } = *self.info;
        self.config.access.admission(head, Arrival { is_secure, has_certificate, port: local_port })
    }

    /// Whether a request gets no response, because it is a call of the gateway and the member looks dead.
    pub fn ignores(&self, head: &Parts) -> bool {
        let outages = &self.dispatcher.context.core.lifecycle.outages;
        let method = || gateway_method(head.uri.path()).filter(|_| self.info.serves != PortContent::Metrics);
        outages.is_silent() && method().is_some_and(|method| ignores_request(outages, method, head))
    }

    /// The credentials with which a call may begin, or the status that refuses its web page.
    pub fn admit_call(
        &self,
        admission: Admission<'_>,
        method: GrpcMethod,
        credentials: Credentials,
    ) -> Result<Credentials, Status> {
        match admission {
            Admission::Full => Ok(credentials),
            Admission::TokenOnly(_) if self.dispatcher.context.callers.may_begin_with_token(method, &credentials) => {
                Ok(credentials.token_only())
            }
            Admission::TokenOnly(page) => Err(page.refuse(NOT_LOGGED_IN)),
            Admission::Unlisted(page) => Err(page.refuse(NOT_LISTED)),
        }
    }
}

/// Counts a failure of this connection for the diagnosis. Calls count their own.
pub fn count_failure(context: &HttpContext, error: &'static str) {
    let core = &context.dispatcher.context.core;
    let client = context.info.remote.map(|remote| remote.ip());
    core.count_failures(error, failures::Caller::of_address(client), 1);
}

/// The response to a request that this connection may not make. A call of the gateway must also pass
/// [`HttpContext::admit_call`].
pub fn refuse(context: &HttpContext, head: &Parts, admission: Admission<'_>) -> Option<Response<ResponseBody>> {
    let HttpContext { dispatcher, config, info, .. } = context;
    let has_api = info.serves != PortContent::Metrics;
    let is_call = || has_api && config.gateway_calls.is_some() && gateway_route(head.uri.path()).is_some();
    let has_users = || dispatcher.context.callers.are_checked();
    let refused = if let Admission::Unlisted(page) = admission {
        page.forbid(NOT_LISTED)
    } else if let Admission::TokenOnly(page) = admission
        // A browser asks with OPTIONS before it sends a token.
        && !(has_users() && (is_call() || head.method == Method::OPTIONS))
    {
        page.forbid(NOT_LOGGED_IN)
    } else if !has_api {
        return None;
    } else if !info.is_secure {
        config.access.refuse(&head.uri, &head.headers)?
    } else {
        // The gateway's callers log in with a token. A client that presents a user's certificate would be surprised to
        // be nobody.
        let names_user = info.client_certificate_common_name.as_ref().is_some_and(|name| !name.is_empty());
        if !names_user || !is_call() || !has_users() {
            return None;
        }
        let text = "CommonName of client sending a request against gateway will be ignored and not used as expected";
        failure(StatusCode::BAD_REQUEST, text)
    };
    Some(refused.map(|text| ResponseBody::whole(text, &context.account)))
}

/// The method that the gateway serves at this path, if any.
pub fn gateway_method(path: &str) -> Option<GrpcMethod> {
    routes::find(&gateway_route(path)?).and_then(GrpcMethod::from_path)
}

/// The path that the gateway serves for this one, if any.
pub fn gateway_route(path: &str) -> Option<Cow<'_, str>> {
    if path.starts_with(routes::PREFIX) {
        return Some(path.into());
    }
    let old = path.strip_prefix("/v3beta/")?;
    Some(format!("{}{old}", routes::PREFIX).into())
}
