//! What the loads share: connections, watches, and which errors count.

use std::error::Error;
use std::time::Duration;

use kvorum_api::EtcdError;
use kvorum_api::etcdserverpb as pb;
use kvorum_base::random::Random;
use tonic::transport::{Channel, Endpoint};
use tonic::{Status, Streaming};

/// How long clients that do not read stay connected.
pub const STALL_TIME: Duration = Duration::from_secs(3);

/// Treats "database space exceeded" as success, and returns any other error.
pub fn unless_full(status: Status) -> Result<(), Status> {
    if status.message() == EtcdError::NoSpace.text() { Ok(()) } else { Err(status) }
}

pub fn is_refusal(status: &Status) -> bool {
    status.message() == EtcdError::RequestTooManyRequests.text()
}

pub fn pick<T: Copy>(random: &mut Random, choices: &[T]) -> T {
    *random.pick(choices).expect("there are choices")
}

/// The number of calls whose connection has ended. Fails if the member has answered one with an error, unless the store
/// is full.
pub fn count_closed<T>(results: Vec<Result<T, Status>>) -> Result<usize, Status> {
    let failures = results.into_iter().filter_map(Result::err);
    let (closed, answered): (Vec<_>, Vec<_>) = failures.partition(|status| status.source().is_some());
    answered.into_iter().try_for_each(unless_full)?;
    Ok(closed.len())
}

pub fn connect(url: &str, connections: usize, is_stalled: bool) -> Vec<Channel> {
    let endpoint = Endpoint::from_shared(url.to_owned()).expect("a member's URL is valid");
    let endpoint = endpoint.initial_stream_window_size(is_stalled.then_some(0));
    (0..connections).map(|_| endpoint.connect_lazy()).collect()
}

/// Sends the same create request `count` times on a new Watch stream, and waits for as many responses. Returns the
/// stream, and the number of watches that were accepted.
pub async fn watch_many_times(
    channel: Channel,
    watch: pb::WatchCreateRequest,
    count: usize,
) -> Result<(Streaming<pb::WatchResponse>, usize), Status> {
    let requests = tokio_stream::iter(std::iter::repeat_n(creation(watch), count));
    let mut responses = pb::watch_client::WatchClient::new(channel).watch(requests).await?.into_inner();
    let mut accepted = 0;
    for _ in 0..count {
        let response = responses.message().await?;
        accepted += usize::from(response.is_some_and(|response| response.created && !response.canceled));
    }
    Ok((responses, accepted))
}

pub fn creation(create: pb::WatchCreateRequest) -> pb::WatchRequest {
    pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) }
}
