//! What the requests of one connection share, and which of them it may make.

use std::borrow::Cow;
use std::rc::Rc;

use http::request::Parts;
use http::{Response, StatusCode};
use kvorum_gateway::routes;
use kvorum_net::pages::failure;

use super::body::ResponseBody;
use super::shared_stream::SharedStream;
use crate::front::dispatch::Dispatcher;
use crate::front::transport::{BufferedBytes, ConnectionConfig, ConnectionInfo};

/// What the requests of one connection share.
#[derive(Clone)]
pub struct HttpContext {
    pub dispatcher: Rc<Dispatcher>,
    pub config: Rc<ConnectionConfig>,
    pub info: Rc<ConnectionInfo>,
    pub buffered: Rc<BufferedBytes>,
    /// The stream of an HTTP/1.1 connection. HTTP/2 reports by itself that a client cancels a call.
    pub client: Option<SharedStream>,
}

/// The response to a request that this connection may not make, whatever it asks for.
pub fn refuse(context: &HttpContext, head: &Parts) -> Option<Response<ResponseBody>> {
    let HttpContext { dispatcher, config, info, .. } = context;
    let refused = if !info.is_secure {
        config.access.refuse(&head.uri, &head.headers)?
    } else {
        // The gateway's callers log in with a token. A client that presents a user's certificate would be surprised to be
        // nobody.
        let names_user = info.client_certificate_common_name.as_ref().is_some_and(|name| !name.is_empty());
        let is_call = config.gateway_calls.is_some() && gateway_route(head.uri.path()).is_some();
        if !names_user || !is_call || !dispatcher.context.callers.are_checked() {
            return None;
        }
        let text = "CommonName of client sending a request against gateway will be ignored and not used as expected";
        failure(StatusCode::BAD_REQUEST, text)
    };
    Some(refused.map(|text| ResponseBody::whole(text, &context.buffered)))
}

/// The path that the gateway serves for this one, if any.
pub fn gateway_route(path: &str) -> Option<Cow<'_, str>> {
    if path.starts_with(routes::PREFIX) {
        return Some(path.into());
    }
    let old = path.strip_prefix("/v3beta/")?;
    Some(format!("{}{old}", routes::PREFIX).into())
}
