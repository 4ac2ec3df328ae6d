//! What the member has for its services besides the core, shared by all connection threads.

use std::sync::Arc;

use kvorum_member::forwarding::RenewalForwarder;
use kvorum_member::space::Defragmentation;
use kvorum_member::storage::Databases;
use kvorum_peer::Dialer;
use kvorum_telemetry::traces::Traces;

use crate::services::shared_answers::SharedAnswers;

pub struct Resources {
    /// Copies of the database for clients.
    pub databases: Databases,
    pub defragmentation: Defragmentation,
    /// `None`: calls are not traced.
    pub traces: Option<Traces>,
    /// Sends questions to other members.
    pub dialer: Dialer,
    pub renewal_forwarder: Arc<RenewalForwarder>,
    pub answers: SharedAnswers,
    /// Lets only one client at a time raise an alarm, so that a burst does not pass the limit of alarms.
    pub alarm_turn: tokio::sync::Mutex<()>,
}
