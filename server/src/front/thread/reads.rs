//! Confirms linearizable reads. Those of one turn of the event loop wait together.

use crate::front::transport::grpc::Status;
use crate::member::core::Core;

/// Waits until a linearizable read may be served: the leader is confirmed, and everything it had committed is applied
/// on this member.
pub async fn linearize(core: &Core) -> Result<(), Status> {
    if core.is_linearized() {
        return Ok(());
    }
    core.linearize().await.map_err(Status::from)
}
