//! Decodes client requests and log entries exactly as etcd does, because all members of a mixed cluster must apply the
//! same requests. The protobuf library (prost) decodes nearly everything; a message that it rejects is decoded again by
//! etcd's rules.
//!
//! prost differs from etcd in two ways. It rejects a known field with an unexpected wire type, which etcd treats as an
//! unknown field. And it stops after 100 levels of nested messages or groups, which is 49 levels of transactions, while
//! etcd accepts 128 by default. A message that prost accepts has the same meaning for etcd.

mod known;

use bytes::Bytes;
use kvorum_api::descriptors::Described;
use kvorum_api::etcdserverpb::request_op::Request;
use kvorum_api::etcdserverpb::{InternalRaftRequest, RequestOp, TxnRequest};
use kvorum_api::fields::{Content, bytes_fields, take_field};
use prost::Message;

use crate::request_v2;
use known::{Rules, known_fields};

/// Maximum nesting depth of transactions from clients. The default stack of a thread is enough to apply them.
pub const NESTED_TXNS_MAX: usize = 128;

const TXN_COMPARE: u64 = 1;
const TXN_SUCCESS: u64 = 2;
const TXN_FAILURE: u64 = 3;
const OP_TXN: u64 = 4;
const INTERNAL_TXN: u64 = 6;

/// Why a message could not be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The bytes are not a message of this type.
    #[error(transparent)]
    Malformed(#[from] prost::DecodeError),
    /// The message is valid, but nests more than [`NESTED_TXNS_MAX`] transactions.
    #[error("transactions are nested more than {NESTED_TXNS_MAX} levels deep")]
    NestedTooDeeply,
}

/// Decodes a client request. For transactions use [`decode_txn`].
///
/// # Errors
/// If the message is malformed.
pub fn decode<M: Message + Default + Described>(message: &Bytes) -> Result<M, prost::DecodeError> {
    M::decode(message.clone()).or_else(|error| match known_fields(message, M::FIELDS, Rules::Strict) {
        Some(known) => M::decode(Bytes::from(known)),
        None => Err(error),
    })
}

/// Decodes a transaction from a client.
///
/// # Errors
/// If the message is malformed, or nests more than `NESTED_TXNS_MAX` transactions.
pub fn decode_txn(message: &Bytes) -> Result<TxnRequest, DecodeError> {
    TxnRequest::decode(message.clone()).or_else(|error| {
        let known = known_fields(message, TxnRequest::FIELDS, Rules::Strict).ok_or(error)?;
        merge_txn(TxnRequest::default(), &Bytes::from(known), NESTED_TXNS_MAX)
    })
}

/// Whether an encoded transaction certainly has more operations than `ops_max`, as [`crate::check_txn`] counts them.
/// Decoding takes a hundred times the two bytes of an empty operation, so a large request must be counted first.
pub fn has_too_many_ops(txn: &[u8], ops_max: usize) -> bool {
    exceeds(&[txn], ops_max, NESTED_TXNS_MAX)
}

/// `parts` are the encodings that a decoder merges into one transaction.
fn exceeds(parts: &[&[u8]], ops_max: usize, levels_left: usize) -> bool {
    let list = |number| parts.iter().flat_map(move |part| bytes_fields(part, number));
    let lengths = [TXN_COMPARE, TXN_SUCCESS, TXN_FAILURE].map(|number| list(number).count());
    let Some(ops_left) = ops_max.checked_sub(lengths.into_iter().max().unwrap_or(0)) else { return true };
    let Some(levels_left) = levels_left.checked_sub(1) else { return false };

    list(TXN_SUCCESS).chain(list(TXN_FAILURE)).any(|op| exceeds(&nested_parts(op), ops_left, levels_left))
}

/// An upper bound for the number of comparisons and operations in an encoded transaction, with nested ones.
/// `--max-txn-ops` limits only each path through the nesting, so there can be hundreds of thousands.
pub fn decoded_operations_max(txn: &[u8]) -> usize {
    count_operations(txn, NESTED_TXNS_MAX)
}

fn count_operations(txn: &[u8], levels_left: usize) -> usize {
    let mut count = 0;
    let unread_bytes = for_each_message(txn, |list, op| {
        count += usize::from(matches!(list, TXN_COMPARE | TXN_SUCCESS | TXN_FAILURE));
        if let (TXN_SUCCESS | TXN_FAILURE, Some(levels_left)) = (list, levels_left.checked_sub(1)) {
            let add = |kind, part| count += if kind == OP_TXN { count_operations(part, levels_left) } else { 0 };
            count += for_each_message(op, add);
        }
    });

    // The lenient decoder may still find operations in the rest.
    count + unread_bytes
}

/// Passes the number and content of each length-delimited field to `visit`. Returns how many bytes are malformed.
fn for_each_message<'a>(mut message: &'a [u8], mut visit: impl FnMut(u64, &'a [u8])) -> usize {
    loop {
        let rest_bytes = message.len();
        match take_field(&mut message) {
            Some((number, Content::Bytes(content))) => visit(number, content),
            Some(_) => {}
            None => return rest_bytes,
        }
    }
}

/// The parts of the transaction in an encoded operation. Another request in the operation replaces the parts before it.
fn nested_parts(mut op: &[u8]) -> Vec<&[u8]> {
    let mut parts = Vec::new();
    while !op.is_empty() {
        match take_field(&mut op) {
            Some((OP_TXN, Content::Bytes(part))) => parts.push(part),
            Some((..OP_TXN, Content::Bytes(_))) => parts.clear(),
            Some(_) => {}
            None => return Vec::new(),
        }
    }
    parts
}

/// Decodes a log entry. The two requests for etcd's former v2 store that are still applied, which set the cluster
/// version and a member's attributes, are converted to the v3 requests that replaced them.
///
/// # Errors
/// `Malformed` if no etcd member could decode the entry either. After `NestedTooDeeply`, decode the entry with
/// [`decode_deep_request`].
pub fn decode_request(data: &Bytes) -> Result<InternalRaftRequest, DecodeError> {
    let mut request = InternalRaftRequest::default();
    decode_request_into(data, &mut request).map(|()| request)
}

/// Like [`decode_request`], but overwrites `request` in place, because the struct is too large to move for every entry.
///
/// # Errors
/// `Malformed` if no etcd member could decode the entry either, and `NestedTooDeeply` as in [`decode_request`].
pub fn decode_request_into(data: &Bytes, request: &mut InternalRaftRequest) -> Result<(), DecodeError> {
    request.clear();
    if let Err(error) = request.merge(data.clone()) {
        *request = decode_like_etcd(data, error, NESTED_TXNS_MAX)?;
    }
    Ok(())
}

/// Like [`decode_request`], but without the limit on nested transactions, because etcd members can be configured to
/// accept more levels than Kvorum. Code that walks or drops the result needs enough stack for 5,000 levels.
///
/// # Errors
/// If the entry is malformed.
pub fn decode_deep_request(data: &Bytes) -> Result<InternalRaftRequest, DecodeError> {
    InternalRaftRequest::decode(data.clone()).or_else(|error| decode_like_etcd(data, error, usize::MAX))
}

/// Checks that a member can decode the entry, without keeping the result.
///
/// # Errors
/// If no etcd member could decode the entry either. Deeply nested transactions are no error.
pub(crate) fn check_request(data: &Bytes) -> Result<(), DecodeError> {
    let Err(error) = InternalRaftRequest::decode(data.clone()) else { return Ok(()) };
    let is_read = || known_fields(data, InternalRaftRequest::FIELDS, Rules::Lenient).is_some();
    if request_v2::read(data).is_some() || is_read() { Ok(()) } else { Err(error.into()) }
}

#[cold]
fn decode_like_etcd(
    data: &Bytes,
    error: prost::DecodeError,
    levels_max: usize,
) -> Result<InternalRaftRequest, DecodeError> {
    // Try the v2 format first: a v2 request's path has the field number of `range`, but is not a valid `RangeRequest`.
    if let Some(request) = request_v2::read(data) {
        return Ok(request);
    }

    let known = Bytes::from(known_fields(data, InternalRaftRequest::FIELDS, Rules::Lenient).ok_or(error)?);
    let mut request = InternalRaftRequest::default();
    for field in Fields::of(&known) {
        match field.nested {
            Some((INTERNAL_TXN, txn)) => {
                let before = request.txn.take().unwrap_or_default();
                request.txn = Some(merge_txn(before, &txn, levels_max)?);
            }
            _ => request.merge(field.whole)?,
        }
    }
    Ok(request)
}

/// A transaction that is being decoded.
struct OpenTxn {
    txn: TxnRequest,
    fields: Fields,
    op: Option<OpenOp>,
}

/// An operation of a transaction, being decoded.
struct OpenOp {
    op: RequestOp,
    fields: Fields,
    is_success: bool,
}

/// Decodes `message`, which must have no unknown fields, into `txn`. prost decodes the fields of each level. The
/// nesting is handled here with an explicit stack, so that it cannot overflow the thread's stack.
fn merge_txn(txn: TxnRequest, message: &Bytes, levels_max: usize) -> Result<TxnRequest, DecodeError> {
    let mut open = vec![OpenTxn { txn, fields: Fields::of(message), op: None }];
    while let Some(innermost) = open.last_mut() {
        let Some(OpenOp { op, fields, is_success }) = &mut innermost.op else {
            match innermost.fields.next() {
                Some(Field { nested: Some((branch @ (TXN_SUCCESS | TXN_FAILURE), content)), .. }) => {
                    let is_success = branch == TXN_SUCCESS;
                    let fields = Fields::of(&content);
                    innermost.op = Some(OpenOp { op: RequestOp::default(), fields, is_success });
                }
                Some(field) => innermost.txn.merge(field.whole)?,
                None => {
                    let OpenTxn { txn, .. } = open.pop().expect("`last_mut` returned it");
                    let Some(OpenOp { op, .. }) = open.last_mut().and_then(|outer| outer.op.as_mut()) else {
                        return Ok(txn);
                    };
                    op.request = Some(Request::RequestTxn(txn));
                }
            }
            continue;
        };

        match fields.next() {
            Some(Field { nested: Some((OP_TXN, content)), .. }) => {
                // As protobuf requires, a second transaction in the same operation is merged into the first, while an
                // operation of another kind is replaced.
                let txn = match op.request.take() {
                    Some(Request::RequestTxn(txn)) => txn,
                    _ => TxnRequest::default(),
                };
                if open.len() > levels_max {
                    return Err(DecodeError::NestedTooDeeply);
                }
                open.push(OpenTxn { txn, fields: Fields::of(&content), op: None });
            }
            Some(field) => op.merge(field.whole)?,
            None => {
                let op = std::mem::take(op);
                let TxnRequest { success, failure, .. } = &mut innermost.txn;
                (if *is_success { success } else { failure }).push(op);
                innermost.op = None;
            }
        }
    }
    unreachable!("the outermost transaction is returned at its end")
}

/// Iterates over the encoded fields of a message, each with its tag. A group or malformed data cannot be split here. It
/// is yielded together with the rest of the message as one last field, which prost then accepts or rejects.
pub(crate) struct Fields {
    message: Bytes,
    position: usize,
}

pub(crate) struct Field {
    whole: Bytes,
    /// Field number and content, if the field is length-delimited.
    pub(crate) nested: Option<(u64, Bytes)>,
}

impl Fields {
    pub(crate) fn of(message: &Bytes) -> Self {
        Self { message: message.clone(), position: 0 }
    }

    /// The length of the first field and, if it is length-delimited, its number and the offset of its content. `None`
    /// for a group or malformed data.
    fn measure(rest: &[u8]) -> Option<(usize, Option<(u64, usize)>)> {
        let mut bytes = rest;
        let (number, content) = take_field(&mut bytes)?;
        let length = rest.len() - bytes.len();
        match content {
            Content::Number(_) | Content::Fixed => Some((length, None)),
            Content::Bytes(content) => Some((length, Some((number, length - content.len())))),
            Content::Truncated(_) | Content::Group => None,
        }
    }
}

impl Iterator for Fields {
    type Item = Field;

    fn next(&mut self) -> Option<Field> {
        let rest = &self.message[self.position..];
        if rest.is_empty() {
            return None;
        }
        let (length, nested) = Self::measure(rest).unwrap_or((rest.len(), None));
        let begin = self.position;
        let end = self.position + length;
        self.position = end;
        let nested = nested.map(|(number, content)| (number, self.message.slice(begin + content..end)));
        Some(Field { whole: self.message.slice(begin..end), nested })
    }
}

#[cfg(test)]
mod tests;
