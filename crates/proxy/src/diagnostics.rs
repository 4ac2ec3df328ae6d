//! Kvorum's diagnosis through the proxy. All endpoints contribute, because the one whose turn it is may be cut off from
//! the other members.

use bytes::Bytes;
use kvorum_api::Code;
use kvorum_api::kvorumpb::{DiagnoseResponse, ExamineRequest, ExamineResponse, ReportResponse};
use kvorum_client::diagnostics::Survey;
use kvorum_client::{Connection, Diagnostics};
use prost::Message as _;

use crate::grpc::Status;
use crate::kv::encode;

pub const SERVICE: &str = "/kvorumpb.Diagnostics/";

/// Answers a call of the service, with the identity that the connection has.
pub async fn call(path: &'static str, connection: &Connection, message: Bytes) -> Result<Bytes, Status> {
    let method = &path[SERVICE.len()..];
    if !matches!(method, "Report" | "Examine" | "Diagnose") {
        return Ok(connection.forward(path, message).await?);
    }
    let mut survey = Survey::default();
    let diagnostics = Diagnostics::new(connection);
    let endpoints = connection.endpoints().into_iter().map(|endpoint| (diagnostics.at(&endpoint), endpoint));
    survey.ask(endpoints.map(|(diagnostics, endpoint)| (endpoint, diagnostics)).collect()).await;
    if method == "Report" && survey.examiner().is_some() {
        return Ok(encode(&ReportResponse { reports: survey.reports(), ..ReportResponse::default() }));
    }
    // The request of Diagnose has a part of these fields.
    let request = ExamineRequest::decode(message.clone());
    let request = request.map_err(|error| Status::new(Code::Internal, format!("invalid request: {error}")))?;
    let Some(answer) = survey.examine(request).await else {
        // The members run another version, or refuse the caller.
        return Ok(connection.forward(path, message).await?);
    };
    if method == "Examine" {
        return Ok(encode(&answer?));
    }
    let ExamineResponse { header, findings, summary, slow_requests, .. } = answer?;
    Ok(encode(&DiagnoseResponse { header, findings, summary, slow_requests }))
}
