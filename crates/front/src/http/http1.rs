//! Serves plain HTTP requests over HTTP/1.1, on the client and metrics ports.

use std::cell::RefCell;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use futures_util::StreamExt;
use http::{Request, StatusCode};
use http_body_util::BodyDataStream;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use kvorum_net::pages::{HEAD_BYTES_MAX, http1_server};
use kvorum_net::stream::Stream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::body::Interrupted;
use super::context::HttpContext;
use super::router::answer;
use super::shared_stream::SharedStream;
use super::websocket;
use crate::limits::{CLOSE_MILLISECONDS_MAX, SEND_BUFFER_BYTES_MAX};

/// Serves one connection until it closes.
pub async fn serve(context: HttpContext, stream: Stream) {
    let stream = SharedStream::new(stream, context.config.limits.page_head_time, Rc::clone(&context.account));
    let context = Rc::new(HttpContext { client: Some(stream.clone()), ..context });
    let upgraded = Rc::new(RefCell::new(None));
    let service = service_fn(|request: Request<Incoming>| {
        let context = Rc::clone(&context);
        let upgraded = Rc::clone(&upgraded);
        let open = stream.begin_request();
        async move {
            let (head, body) = request.into_parts();
            if context.ignores(&head) {
                // After an error, hyper closes the connection without a response.
                return Err(io::Error::from(io::ErrorKind::ConnectionRefused));
            }
            if websocket::is_requested(&context, &head) {
                let response = websocket::accept(&context, &head);
                if response.status() == StatusCode::SWITCHING_PROTOCOLS {
                    *upgraded.borrow_mut() = Some((head, open));
                }
                return Ok(response);
            }
            // The body may continue after the response has begun, as for the requests of a watch.
            let _until_response = Rc::clone(&open);
            let body = BodyDataStream::new(body).map(move |data| {
                let _until_end = &open;
                data.map_err(|_| Interrupted)
            });
            Ok(answer(&context, &head, Box::pin(body)).await)
        }
    });
    // The stream limits the time for a head.
    let connection = http1_server(None)
        // Some clients close their sending side right after the request and still expect a response.
        .half_close(true)
        // Header names as Go writes them, for clients that do not ignore case.
        .title_case_headers(true)
        .max_buf_size((context.account.stream_window as usize).clamp(2 * HEAD_BYTES_MAX, SEND_BUFFER_BYTES_MAX))
        .serve_connection(TokioIo::new(stream.clone()), service);
    let ended = match connection.without_shutdown().await {
        Ok(ended) => ended,
        // hyper has answered, while the client may still be sending.
        Err(error) if error.is_parse() => return close(stream).await,
        // An error concerns only this client's connection.
        Err(_) => return,
    };
    let stream = ended.io.into_inner();
    let upgraded = upgraded.take();
    match upgraded {
        Some((head, _open)) => websocket::serve(&context, stream, ended.read_buf, head).await,
        None => close(stream).await,
    }
}

/// Closes a connection from which the client may not have read everything yet. If a socket is closed while it has
/// unread input, the client can lose the end of the response.
async fn close(mut stream: SharedStream) {
    let mut ignored = [0; 1024];
    let closing = async {
        stream.shutdown().await?;
        while stream.read(&mut ignored).await? > 0 {}
        Ok::<_, io::Error>(())
    };
    drop(tokio::time::timeout(Duration::from_millis(CLOSE_MILLISECONDS_MAX), closing).await);
}
