//! For proxies: calls whose messages are already encoded, and are neither read nor changed here. They are retried
//! by the same rules as all other calls.

use bytes::Bytes;

use crate::connection::{Connection, deadline_after};
use crate::error::Result;
use crate::method;
use crate::transport::{ReceiveHalf, SendHalf};

impl Connection {
    /// Sends an encoded request and returns the encoded answer. `path` names a unary method, such as
    /// `/etcdserverpb.KV/Range`.
    ///
    /// # Errors
    /// The errors common to all calls.
    pub async fn forward(&self, path: &'static str, message: Bytes) -> Result<Bytes> {
        self.check_size(message.len())?;
        self.exchange(method::of_path(path), message, deadline_after(self.timeout())).await
    }

    /// Like [`Self::forward`], for a request that changes nothing, although its method can.
    #[doc(hidden)]
    pub async fn forward_read(&self, path: &'static str, message: Bytes) -> Result<Bytes> {
        self.check_size(message.len())?;
        let method = method::of_path(path).repeated(method::Repeat::Always);
        self.exchange(method, message, deadline_after(self.timeout())).await
    }

    /// Opens a stream for encoded messages, without retrying or reopening it. Waits for a connection within the
    /// timeout; the stream itself has no time limit.
    ///
    /// # Errors
    /// The errors common to all calls.
    pub async fn forward_stream(&self, path: &'static str) -> Result<(Box<dyn SendHalf>, Box<dyn ReceiveHalf>)> {
        let deadline = deadline_after(self.timeout());
        let (stream, _) = self.open_stream(method::of_path(path), Some(deadline)).await?;
        Ok((stream.send, stream.receive))
    }
}
