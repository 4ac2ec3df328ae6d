//! Converts JSON to protobuf, with the rules and error texts of Go's `protojson`: 64-bit numbers may be strings, fields
//! have two names, unknown fields are ignored, and `null` means that the field is absent.
//!
//! The [`scanner`](crate::scanner) has checked the syntax, so commas and colons can be skipped.

use std::borrow::Cow;
use std::fmt;

use bytes::Bytes;
use kvorum_api::descriptors::{FieldDescriptor, Fields, Kind};
use kvorum_api::nested;
use kvorum_api::prost::encoding::encode_varint;
use kvorum_base::golang::quote;

use crate::scalars::{decode_base64, parse_integer, parse_quoted_integer};
use crate::scanner::SyntaxError;

/// Go's limit for nested messages.
const DEPTH_MAX: usize = 10_000;

/// Encodes a JSON value as a message, in steps, so that the caller can do other work during a large one.
pub struct Encoder {
    json: Bytes,
    at: usize,
    /// The messages that are being read, the innermost last.
    open: Vec<Open>,
    /// How many objects and arrays are open in the value of an unknown field.
    skipping: Option<usize>,
    encoded: Vec<u8>,
}

impl Encoder {
    #[must_use]
    pub fn new(json: Bytes, fields: Fields) -> Self {
        let encoded = Vec::with_capacity(json.len());
        Self { json, at: 0, open: vec![Open::new(fields, 0)], skipping: None, encoded }
    }

    /// Continues until about `bytes` more of the JSON are read. Returns the message when it is complete, or an error
    /// if the value does not match the message. Must not be called again after that.
    pub fn advance(&mut self, bytes: usize) -> Option<Result<Vec<u8>, JsonError>> {
        match self.advance_to(self.at.saturating_add(bytes)) {
            Ok(false) => None,
            Ok(true) => Some(Ok(std::mem::take(&mut self.encoded))),
            Err(error) => Some(Err(error)),
        }
    }

    /// Returns true when the message is complete.
    fn advance_to(&mut self, until: usize) -> Result<bool, JsonError> {
        let Self { json, at, open, skipping, encoded } = self;
        let mut reader = Reader { json, at: *at };
        if reader.at == 0 {
            reader.expect(b'{')?;
        }
        while let Some(current) = open.last_mut() {
            if reader.at >= until {
                *at = reader.at;
                return Ok(false);
            }
            if let Some(depth) = skipping {
                if reader.skip_token(depth)? {
                    *skipping = None;
                }
                continue;
            }
            let step = match current.list {
                Some(field) => reader.next_in_list(field, encoded)?,
                None => reader.next_field(current, encoded)?,
            };
            match step {
                Step::Continue => {}
                Step::Skip => *skipping = Some(0),
                Step::Enter(field, within) => {
                    if open.len() == DEPTH_MAX {
                        return Err(JsonError::TooDeep);
                    }
                    let content = nested::begin(field.number, encoded);
                    open.push(Open::new(within, content));
                }
                Step::EndList => current.list = None,
                Step::EndMessage => {
                    let content = current.content;
                    open.pop();
                    if !open.is_empty() {
                        nested::end(content, encoded);
                    }
                }
            }
        }
        Ok(true)
    }
}

/// Why a request body is no message, in Go's words.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JsonError {
    #[error(transparent)]
    Syntax(#[from] SyntaxError),
    #[error("proto: exceeded max recursion depth")]
    TooDeep,
    #[error("proto: syntax error {0}: unexpected token {1}")]
    UnexpectedToken(Position, String),
    #[error("proto: syntax error {0}: invalid UTF-8 in string")]
    InvalidUtf8(Position),
    #[error("proto: syntax error {at}: invalid escape code {} in string", quote(.1), at = .0)]
    InvalidEscape(Position, Vec<u8>),
    #[error("proto: unexpected EOF")]
    IncompleteEscape,
    #[error("proto: {0}: duplicate field {1}")]
    DuplicateField(Position, String),
    #[error("proto: {at}: error parsing {field}, oneof {oneof} is already set")]
    OneofIsSet { at: Position, field: String, oneof: &'static str },
    #[error("proto: {at}: invalid value for {kind} field {field}: {value}")]
    InvalidValue { at: Position, kind: &'static str, field: &'static str, value: String },
}

/// A place in a JSON value, counted in characters from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    line: usize,
    column: usize,
}

impl fmt::Display for Position {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "(line {}:{})", self.line, self.column)
    }
}

const VARINT: u64 = 0;
const LENGTH_DELIMITED: u64 = 2;

/// A message that is being read.
struct Open {
    fields: Fields,
    /// Position of its first byte in the output.
    content: usize,
    /// The repeated field whose values are being read.
    list: Option<&'static FieldDescriptor>,
    /// Bit sets, by position in the descriptor: fields that occurred, and those of them that were not `null`.
    seen: u64,
    set: u64,
}

impl Open {
    fn new(fields: Fields, content: usize) -> Self {
        debug_assert!(fields.len() <= 64, "one bit for each field");
        Self { fields, content, list: None, seen: 0, set: 0 }
    }

    fn has_oneof(&self, oneof: &str) -> bool {
        let fields = self.fields.iter().enumerate();
        fields.filter(|(index, _)| self.set >> index & 1 == 1).any(|(_, field)| field.oneof == Some(oneof))
    }
}

enum Step {
    Continue,
    /// The value of an unknown field follows.
    Skip,
    Enter(&'static FieldDescriptor, Fields),
    EndList,
    EndMessage,
}

struct Reader<'a> {
    json: &'a [u8],
    at: usize,
}

impl<'a> Reader<'a> {
    /// Skips to the next token and returns its first byte.
    fn peek(&mut self) -> u8 {
        while matches!(self.json.get(self.at), Some(b' ' | b'\t' | b'\r' | b'\n' | b',' | b':')) {
            self.at += 1;
        }
        self.json.get(self.at).copied().unwrap_or_default()
    }

    fn expect(&mut self, first: u8) -> Result<(), JsonError> {
        let found = self.peek();
        if found != first {
            let at = self.at;
            let token = self.token()?.raw;
            return Err(JsonError::UnexpectedToken(self.position(at), token.to_owned()));
        }
        self.at += 1;
        Ok(())
    }

    fn next_in_list(&mut self, field: &'static FieldDescriptor, encoded: &mut Vec<u8>) -> Result<Step, JsonError> {
        if self.peek() == b']' {
            self.at += 1;
            return Ok(Step::EndList);
        }
        let Kind::Message(fields) = field.kind else {
            return self.scalar(field, encoded).map(|()| Step::Continue);
        };
        self.expect(b'{')?;
        Ok(Step::Enter(field, fields))
    }

    fn next_field(&mut self, current: &mut Open, encoded: &mut Vec<u8>) -> Result<Step, JsonError> {
        if self.peek() == b'}' {
            self.at += 1;
            return Ok(Step::EndMessage);
        }
        let at = self.at;
        let name = self.token()?;
        let text = name.text.as_deref().unwrap_or_default();
        let fields = current.fields;
        let is_named = |by: fn(&FieldDescriptor) -> &'static str| fields.iter().position(|field| by(field) == text);
        let Some(index) = is_named(|field| field.json_name).or_else(|| is_named(|field| field.name)) else {
            return Ok(Step::Skip);
        };
        let field = &fields[index];
        if current.seen >> index & 1 == 1 {
            return Err(JsonError::DuplicateField(self.position(at), name.raw.to_owned()));
        }
        current.seen |= 1 << index;
        if self.peek() == b'n' {
            self.token()?;
            return Ok(Step::Continue);
        }
        if let Some(oneof) = field.oneof.filter(|oneof| current.has_oneof(oneof)) {
            return Err(JsonError::OneofIsSet { at: self.position(at), field: name.raw.to_owned(), oneof });
        }
        current.set |= 1 << index;
        match (field.is_list, field.kind) {
            (true, _) => {
                self.expect(b'[')?;
                current.list = Some(field);
            }
            (false, Kind::Message(fields)) => {
                self.expect(b'{')?;
                return Ok(Step::Enter(field, fields));
            }
            (false, _) => self.scalar(field, encoded)?,
        }
        Ok(Step::Continue)
    }

    /// Appends a field with the next value. Zero is omitted unless it is in a list or a oneof.
    fn scalar(&mut self, field: &FieldDescriptor, encoded: &mut Vec<u8>) -> Result<(), JsonError> {
        self.peek();
        let at = self.at;
        let token = self.token()?;
        let Some(value) = value_of(&token, field.kind) else {
            return Err(JsonError::InvalidValue {
                at: self.position(at),
                kind: kind_name(field.kind),
                field: field.json_name,
                value: token.raw.to_owned(),
            });
        };
        let is_needed = field.is_list || field.oneof.is_some();
        let tag = u64::from(field.number) << 3;
        match value {
            Value::Unknown => {}
            Value::Number(number) if number != 0 || is_needed => {
                encode_varint(tag | VARINT, encoded);
                encode_varint(number, encoded);
            }
            Value::Bytes(bytes) if !bytes.is_empty() || is_needed => {
                encode_varint(tag | LENGTH_DELIMITED, encoded);
                encode_varint(bytes.len() as u64, encoded);
                encoded.extend_from_slice(&bytes);
            }
            Value::Number(_) | Value::Bytes(_) => {}
        }
        Ok(())
    }

    /// Skips one token of a value. Returns true at the end of the value.
    fn skip_token(&mut self, depth: &mut usize) -> Result<bool, JsonError> {
        match self.peek() {
            b'{' | b'[' => {
                *depth += 1;
                self.at += 1;
            }
            b'}' | b']' => {
                *depth -= 1;
                self.at += 1;
            }
            _ => drop(self.token()?),
        }
        Ok(*depth == 0)
    }

    /// Reads the next string, number, literal or bracket.
    fn token(&mut self) -> Result<Token<'a>, JsonError> {
        let first = self.peek();
        let start = self.at;
        let text = match first {
            b'"' => Some(self.string()?),
            b'{' | b'}' | b'[' | b']' => {
                self.at += 1;
                None
            }
            _ => {
                let is_inside = |byte: &&u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'+' | b'.');
                self.at += self.json[start..].iter().take_while(is_inside).count();
                None
            }
        };
        let raw =
            str::from_utf8(&self.json[start..self.at]).map_err(|_| JsonError::InvalidUtf8(self.position(start)))?;
        Ok(Token { raw, text })
    }

    /// Reads the contents of a string.
    fn string(&mut self) -> Result<Cow<'a, str>, JsonError> {
        let json = self.json;
        let start = self.at;
        self.at += 1;
        let plain = json[self.at..].iter().take_while(|byte| !matches!(byte, b'"' | b'\\')).count();
        if json[self.at + plain] == b'"' {
            let text = &json[self.at..self.at + plain];
            self.at += plain + 1;
            let text = str::from_utf8(text).map_err(|_| JsonError::InvalidUtf8(self.position(start)))?;
            return Ok(text.into());
        }
        let mut text = Vec::new();
        loop {
            let rest = &self.json[self.at..];
            let plain = rest.iter().take_while(|byte| !matches!(byte, b'"' | b'\\')).count();
            text.extend(&rest[..plain]);
            self.at += plain + 1;
            if rest[plain] == b'"' {
                break;
            }
            let letter = rest[plain + 1];
            self.at += 1;
            match letter {
                b'b' => text.push(0x08),
                b'f' => text.push(0x0c),
                b'n' => text.push(b'\n'),
                b'r' => text.push(b'\r'),
                b't' => text.push(b'\t'),
                b'u' => {
                    let character = self.escaped(start)?;
                    text.extend(character.encode_utf8(&mut [0; 4]).as_bytes());
                }
                other => text.push(other),
            }
        }
        let text = String::from_utf8(text).map_err(|_| JsonError::InvalidUtf8(self.position(start)))?;
        Ok(text.into())
    }

    /// Reads the digits of `\uXXXX`, and a second escape if it is a surrogate pair.
    fn escaped(&mut self, start: usize) -> Result<char, JsonError> {
        let first = self.digits(self.at).unwrap_or_default();
        self.at += 4;
        if let Some(character) = char::from_u32(first) {
            return Ok(character);
        }
        let Some(next) = self.json.get(self.at..self.at + 6) else { return Err(JsonError::IncompleteEscape) };
        let second = if next.starts_with(b"\\u") { self.digits(self.at + 2) } else { None };
        let pair = second.and_then(|second| char::decode_utf16([first as u16, second as u16]).next()?.ok());
        let Some(character) = pair else {
            return Err(JsonError::InvalidEscape(self.position(start), next.to_vec()));
        };
        self.at += 6;
        Ok(character)
    }

    fn digits(&self, at: usize) -> Option<u32> {
        let digits = str::from_utf8(self.json.get(at..at + 4)?).ok()?;
        u32::from_str_radix(digits, 16).ok()
    }

    fn position(&self, at: usize) -> Position {
        let before = &self.json[..at];
        let line = before.iter().filter(|byte| **byte == b'\n').count() + 1;
        let begin = before.iter().rposition(|byte| *byte == b'\n').map_or(0, |newline| newline + 1);
        Position { line, column: String::from_utf8_lossy(&before[begin..]).chars().count() + 1 }
    }
}

struct Token<'a> {
    raw: &'a str,
    /// The contents, if it is a string.
    text: Option<Cow<'a, str>>,
}

enum Value {
    Number(u64),
    Bytes(Vec<u8>),
    /// An unknown name of an enum value. The field is ignored.
    Unknown,
}

fn value_of(token: &Token<'_>, kind: Kind) -> Option<Value> {
    Some(match kind {
        Kind::Bool => match token.raw {
            "true" => Value::Number(1),
            "false" => Value::Number(0),
            _ => return None,
        },
        Kind::Int32 => Value::Number(i64::from(i32::try_from(integer(token)?).ok()?) as u64),
        Kind::Int64 => Value::Number(i64::try_from(integer(token)?).ok()? as u64),
        Kind::Uint32 => Value::Number(u32::try_from(integer(token)?).ok()?.into()),
        Kind::Uint64 => Value::Number(u64::try_from(integer(token)?).ok()?),
        Kind::Text => Value::Bytes(token.text.clone()?.into_owned().into_bytes()),
        Kind::Bytes => Value::Bytes(decode_base64(token.text.as_deref()?)?),
        Kind::Enum(values) => match &token.text {
            Some(text) => {
                let found = values.iter().find(|(_, name)| *name == text);
                found.map_or(Value::Unknown, |(number, _)| Value::Number(i64::from(*number) as u64))
            }
            None => Value::Number(i64::from(i32::try_from(parse_integer(token.raw)?).ok()?) as u64),
        },
        Kind::Message(_) => unreachable!("a message is not a scalar"),
    })
}

fn kind_name(kind: Kind) -> &'static str {
    match kind {
        Kind::Bool => "bool",
        Kind::Int32 => "int32",
        Kind::Int64 => "int64",
        Kind::Uint32 => "uint32",
        Kind::Uint64 => "uint64",
        Kind::Text => "string",
        Kind::Bytes => "bytes",
        Kind::Enum(_) => "enum",
        Kind::Message(_) => "message",
    }
}

fn integer(token: &Token<'_>) -> Option<i128> {
    token.text.as_deref().map_or_else(|| parse_integer(token.raw), parse_quoted_integer)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scanner::{Scanned, Scanner};
    use kvorum_api::descriptors::method;
    use kvorum_api::etcdserverpb as pb;
    use kvorum_api::prost::Message;

    /// Encodes in steps of every size, which must make no difference.
    fn encode(json: &[u8], fields: Fields) -> Result<Vec<u8>, String> {
        let encode = |step| {
            let mut encoder = Encoder::new(Bytes::copy_from_slice(json), fields);
            std::iter::from_fn(|| Some(encoder.advance(step))).flatten().next().expect("an end")
        };
        let encoded = encode(usize::MAX);
        assert_eq!(encode(1), encoded);
        assert_eq!(encode(7), encoded);
        encoded.map_err(|error| error.to_string())
    }

    fn read<M: Message + Default>(path: &str, json: &str) -> Result<M, String> {
        let encoded = encode(json.as_bytes(), method(path).expect("a method").request)?;
        Ok(M::decode(&*encoded).expect("a message"))
    }

    fn put(json: &str) -> Result<pb::PutRequest, String> {
        read("/etcdserverpb.KV/Put", json)
    }

    #[test]
    fn every_kind_of_field_is_read() {
        let expected =
            pb::PutRequest { key: "a".into(), value: "\0\u{1}".into(), lease: -7, prev_kv: true, ..Default::default() };
        for json in [
            r#"{"key":"YQ==","value":"AAE=","lease":"-7","prev_kv":true}"#,
            r#"{ "prevKv" : true, "lease": -7.0, "value":"AAE" , "unknown":{"a":[1,"}"]}, "key":"YQ\u003d="}"#,
            r#"{"key":"YQ","value":"AAE=","lease":-0.7e1,"prev_kv":true,"ignore_lease":false,"ignore_value":null}"#,
        ] {
            assert_eq!(put(json), Ok(expected.clone()), "{json}");
        }
        let range: pb::RangeRequest =
            read("/etcdserverpb.KV/Range", r#"{"key":"-_8=","sort_order":"DESCEND","sort_target":3}"#)
                .expect("a range");
        assert_eq!((&*range.key, range.sort_order, range.sort_target), (&[0xfb, 0xff][..], 2, 3));
        let member: pb::MemberAddRequest =
            read("/etcdserverpb.Cluster/MemberAdd", r#"{"peerURLs":["http://a","\ud83d\ude00"]}"#).expect("a member");
        assert_eq!(member.peer_urls, ["http://a", "\u{1f600}"]);
    }

    #[test]
    fn nested_messages() {
        let json = r#"{"compare":[{"key":"YQ==","target":"VALUE","value":""},{"mod_revision":"5"}],
            "success":[{"request_put":{"key":"YQ=="}},{"requestTxn":{"failure":[{"request_range":{}}]}}]}"#;
        let txn: pb::TxnRequest = read("/etcdserverpb.KV/Txn", json).expect("a transaction");
        use pb::compare::TargetUnion;
        use pb::request_op::Request;
        assert_eq!(txn.compare[0].target_union, Some(TargetUnion::Value("".into())));
        assert_eq!(txn.compare[1].target_union, Some(TargetUnion::ModRevision(5)));
        let Some(Request::RequestTxn(nested)) = &txn.success[1].request else { panic!("{txn:?}") };
        assert_eq!(nested.failure[0].request, Some(Request::RequestRange(pb::RangeRequest::default())));

        let deep = |levels: usize| {
            let json = r#"{"success":[{"request_txn":"#.repeat(levels) + "{}" + &"}]}".repeat(levels);
            encode(json.as_bytes(), method("/etcdserverpb.KV/Txn").expect("a method").request)
        };
        assert!(deep(4_999).is_ok());
        assert_eq!(deep(5_000), Err("proto: exceeded max recursion depth".to_owned()));
    }

    /// The expected texts are from etcd.
    #[test]
    fn error_texts_are_those_of_go() {
        for (json, error) in [
            ("[]", "proto: syntax error (line 1:1): unexpected token ["),
            ("12", "proto: syntax error (line 1:1): unexpected token 12"),
            (r#"{"key":"a"}"#, r#"proto: (line 1:8): invalid value for bytes field key: "a""#),
            (r#"{"key":1}"#, "proto: (line 1:8): invalid value for bytes field key: 1"),
            (
                "{\"key\":\"YQ==\",\n \"lease\":\"x\"}",
                r#"proto: (line 2:10): invalid value for int64 field lease: "x""#,
            ),
            (
                r#"{"lease":9223372036854775808}"#,
                "proto: (line 1:10): invalid value for int64 field lease: 9223372036854775808",
            ),
            (r#"{"lease":" 1"}"#, r#"proto: (line 1:10): invalid value for int64 field lease: " 1""#),
            (r#"{"lease":{}}"#, "proto: (line 1:10): invalid value for int64 field lease: {"),
            (r#"{"prev_kv":"true"}"#, r#"proto: (line 1:12): invalid value for bool field prevKv: "true""#),
            (r#"{"prev_kv":true,"prevKv":true}"#, r#"proto: (line 1:17): duplicate field "prevKv""#),
            (r#"{"key":"\ud800\u0041"}"#, r#"proto: syntax error (line 1:8): invalid escape code "\\u0041" in string"#),
        ] {
            assert_eq!(put(json), Err(error.to_owned()), "{json}");
        }
        let compare = r#"{"compare":[{"version":"1","value":"YQ=="}]}"#;
        let error =
            r#"proto: (line 1:28): error parsing "value", oneof etcdserverpb.Compare.target_union is already set"#;
        assert_eq!(read::<pb::TxnRequest>("/etcdserverpb.KV/Txn", compare), Err(error.to_owned()));
        assert_eq!(
            encode(b"{\"key\":\"\xff\"}", method("/etcdserverpb.KV/Put").expect("a method").request),
            Err("proto: syntax error (line 1:8): invalid UTF-8 in string".to_owned())
        );
    }

    proptest::proptest! {
        #[test]
        fn no_json_causes_a_panic(text in r#"[\[\]{}:,"a-eluknrst0-9.\\ -]{0,60}"#, wrap in 0..4_u8) {
            let json = match wrap {
                0 => text,
                1 => format!("{{\"key\":{text}}}"),
                2 => format!("{{\"success\":[{{\"request_txn\":{text}}}]}}"),
                _ => format!("{{\"compare\":{text}}}"),
            };
            let mut scanner = Scanner::default();
            if let Scanned::End(end) = scanner.scan(json.as_bytes()) {
                for method in kvorum_api::descriptors::METHODS {
                    drop(encode(&json.as_bytes()[..end], method.request));
                }
            }
        }
    }
}
