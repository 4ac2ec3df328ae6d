//! An OpenTelemetry collector that keeps the traces it receives, for tests of distributed tracing.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use h2::server::SendResponse;
use http::{HeaderMap, HeaderValue, Request, Response};
use kvorum_api::framing::{Unframer, head};
use opentelemetry_proto::tonic::collector::trace::v1::{ExportTraceServiceRequest, ExportTraceServiceResponse};
use opentelemetry_proto::tonic::common::v1::{KeyValue, any_value};
use opentelemetry_proto::tonic::resource::v1::Resource;
use opentelemetry_proto::tonic::trace::v1::ResourceSpans;
pub use opentelemetry_proto::tonic::trace::v1::Span;
use opentelemetry_proto::tonic::trace::v1::span::SpanKind;
use prost::Message;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

const EXPORT: &str = "/opentelemetry.proto.collector.trace.v1.TraceService/Export";

/// The collector. Dropping it closes its port.
pub struct Collector {
    address: String,
    received: UnboundedReceiver<ExportTraceServiceRequest>,
    /// Received, and not asked for yet.
    traces: VecDeque<Trace>,
}

/// The spans of one call, and what they have in common.
#[derive(Debug)]
pub struct Trace {
    pub resource: Resource,
    /// Outermost first.
    pub spans: Vec<Span>,
}

impl Collector {
    /// Opens a free port. Must be called on a tokio runtime.
    pub async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("a bound port").to_string();
        let (sender, received) = unbounded_channel();
        tokio::spawn(async move {
            loop {
                tokio::select! {
                    accepted = listener.accept() => {
                        let (socket, _) = accepted.expect("the port stays open");
                        tokio::spawn(serve(socket, sender.clone()));
                    }
                    () = sender.closed() => return,
                }
            }
        });
        Self { address, received, traces: VecDeque::new() }
    }

    /// Host and port, for `--distributed-tracing-address`.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// The trace of the call that ended next. Waits until it arrives.
    pub async fn next(&mut self) -> Trace {
        loop {
            if let Some(trace) = self.traces.pop_front() {
                return trace;
            }
            let message = self.received.recv().await.expect("the collector is running");
            message.resource_spans.into_iter().for_each(|of_member| self.add(of_member));
        }
    }

    fn add(&mut self, of_member: ResourceSpans) {
        let resource = of_member.resource.expect("a resource");
        for span in of_member.scope_spans.into_iter().flat_map(|scope| scope.spans) {
            if span.kind() == SpanKind::Server {
                self.traces.push_back(Trace { resource: resource.clone(), spans: vec![span] });
            } else {
                self.traces.back_mut().expect("the outermost span comes first").spans.push(span);
            }
        }
    }
}

/// An attribute as text; `None` if it is missing.
pub fn attribute(attributes: &[KeyValue], key: &str) -> Option<String> {
    let found = attributes.iter().find(|attribute| attribute.key == key)?;
    Some(match found.value.as_ref()?.value.as_ref()? {
        any_value::Value::StringValue(text) => text.clone(),
        any_value::Value::IntValue(number) => number.to_string(),
        any_value::Value::BoolValue(value) => value.to_string(),
        other => format!("{other:?}"),
    })
}

async fn serve(socket: TcpStream, received: UnboundedSender<ExportTraceServiceRequest>) {
    let mut connection = h2::server::handshake(socket).await.expect("HTTP/2");
    while let Some(Ok((request, respond))) = connection.accept().await {
        tokio::spawn(answer(request, respond, received.clone()));
    }
}

async fn answer(
    request: Request<h2::RecvStream>,
    mut respond: SendResponse<Bytes>,
    received: UnboundedSender<ExportTraceServiceRequest>,
) {
    assert_eq!(request.uri().path(), EXPORT);
    let mut body = request.into_body();
    let mut message = Unframer::default();
    while let Some(piece) = body.data().await {
        let Ok(piece) = piece else { return };
        drop(body.flow_control().release_capacity(piece.len()));
        message.push(piece);
    }
    let message = message.take().expect("a whole message");
    // The test may have ended.
    drop(received.send(ExportTraceServiceRequest::decode(message).expect("a valid message")));
    let reply = ExportTraceServiceResponse::default().encode_to_vec();
    let mut frame = BytesMut::from(&head(reply.len())[..]);
    frame.extend_from_slice(&reply);
    let response = Response::builder().header("content-type", "application/grpc").body(()).expect("valid headers");
    let trailers =
        HeaderMap::from_iter([(http::HeaderName::from_static("grpc-status"), HeaderValue::from_static("0"))]);
    let Ok(mut stream) = respond.send_response(response, false) else { return };
    if stream.send_data(frame.freeze(), false).is_ok() {
        drop(stream.send_trailers(trailers));
    }
}
