//! The messages of the enrollment protocol. A connection carries one request and its response, each as a line of JSON.

use std::io;

use kvorum_authority::keyring::Keyring;
use kvorum_authority::token::Secret;
use kvorum_cluster::joining::Joiner;
use kvorum_net::stream::Stream;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};

/// A keyring with its longest chain has about 5 KiB.
const MESSAGE_BYTES_MAX: u64 = 64 * 1024;

#[derive(Serialize, Deserialize)]
pub enum Request {
    Join {
        secret: Secret,
        joiner: Joiner,
    },
    /// The member with this id asks for the keyring.
    Keyring {
        member_id: u64,
    },
}

#[derive(Serialize, Deserialize)]
pub enum Response {
    /// The trial of a join has found no obstacle.
    Possible,
    /// The cluster has the joiner's learner.
    Admitted {
        keyring: Keyring,
        initial_cluster: String,
    },
    Keyring(Keyring),
}

/// Why a request was not carried out.
#[derive(Serialize, Deserialize)]
pub enum Rejection {
    /// A later attempt, or another member, may succeed.
    Wait(String),
    /// This member cannot connect to the joiner. Another member may.
    Unreachable(String),
    Refused(String),
}

/// Sends a request, and waits for its response.
pub async fn exchange(mut stream: Stream, request: &Request) -> io::Result<Result<Response, Rejection>> {
    send(&mut stream, request).await?;
    receive(&mut stream).await
}

pub(super) async fn send(stream: &mut Stream, message: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    stream.write_all(&line).await?;
    stream.flush().await
}

pub(super) async fn receive<T: DeserializeOwned>(stream: &mut Stream) -> io::Result<T> {
    let mut line = Vec::new();
    BufReader::new(stream.take(MESSAGE_BYTES_MAX)).read_until(b'\n', &mut line).await?;
    // The parser's own text could quote a secret.
    serde_json::from_slice(&line).map_err(|_| io::Error::other("the message is incomplete, or of another release"))
}
