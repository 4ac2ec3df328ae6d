//! Plain HTTP requests, as opposed to gRPC calls: each gets one of the [`pages`], or goes to the [`gateway`]. [`http1`] and
//! [`http2`] read the requests and send the responses.

pub mod http1;
pub mod http2;

mod body;
mod gateway;
mod member_health;
mod pages;
mod shared_stream;
mod variables;
mod websocket;

use std::future::poll_fn;
use std::rc::Rc;
use std::time::Duration;

use futures_util::{FutureExt, StreamExt};
use http::request::Parts;
use http::{Method, Response, StatusCode};
use kvorum_net::pages::{failure, redirect_to_clean_path};

use crate::front::transport::browser_access::allow_origin;
use crate::front::transport::buffered_bytes::BufferedBytes;
use crate::front::transport::port::{ConnectionConfig, ConnectionInfo, PortContent};
use crate::front::worker::Worker;
use crate::limits::REQUEST_END_SECONDS_MAX;
use body::{RequestBody, ResponseBody};
use member_health::MemberHealth;
use shared_stream::SharedStream;

/// What the requests of one connection share.
pub struct HttpContext {
    pub worker: Rc<Worker>,
    pub config: Rc<ConnectionConfig>,
    pub info: Rc<ConnectionInfo>,
    pub buffered: Rc<BufferedBytes>,
    /// The stream of an HTTP/1.1 connection. HTTP/2 reports by itself that a client cancels a call.
    pub client: Option<SharedStream>,
}

/// Answers one request.
async fn answer(context: &HttpContext, head: &Parts, body: RequestBody) -> Response<ResponseBody> {
    let HttpContext { worker, config, info, .. } = context;
    let redirect = redirect_to_clean_path(&head.uri);
    if info.serves == PortContent::Metrics {
        discard(body);
        let source = MemberHealth::new(worker);
        let page = match redirect {
            Some(redirect) => redirect,
            None => pages::respond_to_metrics_port(&source, &worker.core.metrics, &head.method, target(head)).await,
        };
        return page.map(|page| ResponseBody::whole(page, &context.buffered));
    }
    if let Some(refused) = refuse(context, head) {
        discard(body);
        return refused;
    }
    let mut response = match (redirect, gateway::route(head.uri.path())) {
        _ if head.method == Method::OPTIONS => {
            discard(body);
            Response::new(ResponseBody::empty())
        }
        (Some(redirect), _) => {
            discard(body);
            redirect.map(|page| ResponseBody::whole(page, &context.buffered))
        }
        (_, Some(path)) if config.gateway_calls.is_some() => gateway::serve(context, &path, head, body).await,
        _ if config.has_console && kvorum_console::has_page(head.uri.path()) => {
            discard(body);
            kvorum_console::respond(head).map(|page| ResponseBody::whole(page, &context.buffered))
        }
        _ if config.has_profiles && kvorum_profiles::has_page(head.uri.path()) => {
            let client_gone = async {
                match &context.client {
                    Some(client) => poll_fn(|context| client.poll_closed_by_client(false, context)).await,
                    None => std::future::pending().await,
                }
            };
            let page = tokio::select! {
                page = kvorum_profiles::respond(head, body) => page,
                () = client_gone => failure(StatusCode::REQUEST_TIMEOUT, "the client has gone"),
            };
            page.map(|page| ResponseBody::whole(page, &context.buffered))
        }
        _ => {
            discard(body);
            let source = MemberHealth::new(worker);
            let page = pages::respond(&source, &worker.core.metrics, &head.method, target(head)).await;
            page.map(|page| ResponseBody::whole(page, &context.buffered))
        }
    };
    if let Some(origin) = config.access.allowed_origin(&head.headers) {
        allow_origin(response.headers_mut(), origin);
    }
    response
}

/// Path and query.
fn target(head: &Parts) -> &str {
    head.uri.path_and_query().map_or("/", |target| target.as_str())
}

/// The response to a request that this connection may not make, whatever it asks for.
fn refuse(context: &HttpContext, head: &Parts) -> Option<Response<ResponseBody>> {
    let HttpContext { worker, config, info, .. } = context;
    let refused = if !info.is_secure {
        config.access.refuse(&head.uri, &head.headers)?
    } else {
        // The gateway's callers log in with a token. A client that presents a user's certificate would be surprised to be
        // nobody.
        let names_user = info.client_certificate_common_name.as_ref().is_some_and(|name| !name.is_empty());
        let is_call = config.gateway_calls.is_some() && gateway::route(head.uri.path()).is_some();
        if !names_user || !is_call || worker.reader.auth_generation() == 0 {
            return None;
        }
        let text = "CommonName of client sending a request against gateway will be ignored and not used as expected";
        failure(StatusCode::BAD_REQUEST, text)
    };
    Some(refused.map(|text| ResponseBody::whole(text, &context.buffered)))
}

/// Reads the rest of a request body without using it. Many clients read a response only after they have sent the whole
/// request, and some lose a response that arrives before.
fn discard(mut body: RequestBody) {
    // Most requests have no body.
    if body.next().now_or_never().is_some_and(|data| data.is_none()) {
        return;
    }
    tokio::task::spawn_local(async move {
        let end = async { while body.next().await.is_some_and(|data| data.is_ok()) {} };
        drop(tokio::time::timeout(Duration::from_secs(REQUEST_END_SECONDS_MAX), end).await);
    });
}
