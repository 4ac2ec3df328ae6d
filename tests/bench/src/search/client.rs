//! The kinds of clients that run an action, and how they connect.

use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use super::shape::Data;
use crate::streams::Channel;

/// How long a slow client reads nothing.
const SLOW_PAUSE: Duration = Duration::from_millis(100);
/// The deadline of a hasty client. A vanishing one stays twice as long.
pub const SHORT_TIME: Duration = Duration::from_millis(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Client {
    Ordinary,
    /// Has small receive windows, and pauses before it reads.
    Slow,
    /// Closes its connection before the reply.
    Vanishing,
    /// Sets a deadline that passes before the reply, and stays connected.
    Hasty,
}

/// What an action needs to know about the server and its data.
#[derive(Clone)]
pub struct Caller {
    pub address: SocketAddr,
    pub token: Option<Arc<str>>,
    pub data: Data,
    /// The store's revision after it was filled.
    pub filled_at: i64,
}

impl Client {
    /// Waits between a request and the reading of its reply.
    pub async fn pause(self) {
        match self {
            Self::Ordinary => {}
            Self::Slow => tokio::time::sleep(SLOW_PAUSE).await,
            Self::Vanishing | Self::Hasty => std::future::pending().await,
        }
    }
}

impl Caller {
    pub async fn connect(&self, client: Client) -> Result<Channel, String> {
        let mut channel = match client {
            Client::Slow => Channel::open_narrow(self.address).await?,
            _ => Channel::open(self.address).await?,
        };
        channel.token = self.token.as_deref().map(Rc::from);
        channel.timeout = (client == Client::Hasty).then_some(SHORT_TIME);
        Ok(channel)
    }
}
