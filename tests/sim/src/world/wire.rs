//! The bytes between members. Every message passes the real codecs of `peer`, and gets the labels that the transport
//! adds, so a field that a frame cannot carry is lost here too.

use bytes::BytesMut;
use kvorum_api::raftpb::{Message, MessageType};
use kvorum_peer::framing::{EnvelopeDecoder, StreamKind, encode_message};
use kvorum_peer::limits::PEER_SNAPSHOT_MESSAGE_BYTES_MAX;
use kvorum_peer::{Arrival, Dialect, origin};
use prost::Message as _;

use super::World;
use super::network::{Codec, Envelope};
use crate::bug::Bug;

/// The first byte of an append that is sent without its position.
const COMPACT_FRAME: u8 = 1;

/// The position in [`StreamKind::ALL`] of the stream that carries a message.
pub fn stream_of(message: &Message) -> usize {
    usize::from(message.r#type() != MessageType::MsgApp)
}

impl World {
    /// Replaces a message by what the reader of its stream gets.
    pub(super) fn pass_through_stream(&mut self, from: usize, to: usize, envelope: &mut Envelope) {
        let stream = stream_of(&envelope.message);
        let kind = StreamKind::ALL[stream];
        let [sender, receiver] = [from, to].map(|machine| self.machines[machine].id);
        let codec =
            self.network.link(from, to).codecs[stream].get_or_insert_with(|| Codec::new(kind, sender, receiver));

        let mut frame = BytesMut::new();
        codec.encoder.encode(&envelope.message, &mut frame);
        codec.decoder.push(&frame);
        envelope.message = codec.decoder.take_message().expect("the frame is well formed").expect("the frame is whole");

        let mut dialect = envelope.dialect;
        if self.has(Bug::CompactFramesLookLikeEtcd) && kind == StreamKind::Append && frame[0] == COMPACT_FRAME {
            envelope.message.history = None;
            dialect = Dialect::Etcd;
        }
        origin::label(&mut envelope.message, dialect, Arrival::Stream);
    }
}

/// Replaces a message by what the receiver of its POST request gets.
pub fn pass_through_post(envelope: &mut Envelope) {
    let body = envelope.message.encode_to_vec();
    envelope.message = Message::decode(&body[..]).expect("the body is well formed");
    origin::label(&mut envelope.message, envelope.dialect, Arrival::Post);
}

/// Replaces the message that precedes a database by what its receiver gets.
pub fn pass_before_database(envelope: &mut Envelope) {
    let mut body = BytesMut::new();
    encode_message(&envelope.message, &mut body);
    let decoded = EnvelopeDecoder::new(PEER_SNAPSHOT_MESSAGE_BYTES_MAX).push(&body);
    (envelope.message, _) = decoded.expect("the body is well formed").expect("the message is whole");
    origin::label(&mut envelope.message, envelope.dialect, Arrival::Post);
}
