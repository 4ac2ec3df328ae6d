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

use crate::scalars::{UNICODE_ESCAPE_BYTES, decode_base64, parse_integer, unescape};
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
            match reader.step(current, encoded)? {
                Step::Continue => {}
                Step::Skip => *skipping = Some(0),
                Step::Enter(field, within) => {
                    if open.len() == DEPTH_MAX {
                        return Err(JsonError::TooDeep);
                    }
                    let content = nested::begin(field.number, encoded);
                    open.push(Open::new(within, content));
                }
                Step::BeginList(field) => current.list = Some(field),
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

    /// Records that the JSON has a member with this name. Returns the field that takes the member's value, if any does.
    fn claim(&mut self, name: &str, has_value: bool) -> Result<Option<&'static FieldDescriptor>, Conflict> {
        let mut fields = self.fields.iter().enumerate();
        let Some((index, field)) = fields.find(|(_, field)| [field.name, field.json_name].contains(&name)) else {
            return Ok(None);
        };
        match field.oneof {
            _ if self.seen >> index & 1 == 1 => Err(Conflict::SameField),
            Some(oneof) if has_value && self.has_oneof(oneof) => Err(Conflict::SameOneof(oneof)),
            _ => {
                self.seen |= 1 << index;
                self.set |= u64::from(has_value) << index;
                Ok(has_value.then_some(field))
            }
        }
    }

    fn has_oneof(&self, oneof: &str) -> bool {
        let fields = self.fields.iter().enumerate();
        fields.filter(|(index, _)| self.set >> index & 1 == 1).any(|(_, field)| field.oneof == Some(oneof))
    }
}

/// What a member of a JSON object must not share with an earlier member.
enum Conflict {
    SameField,
    SameOneof(&'static str),
}

enum Step {
    Continue,
    /// A value follows that is `null`, or belongs to an unknown field.
    Skip,
    Enter(&'static FieldDescriptor, Fields),
    BeginList(&'static FieldDescriptor),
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

    /// Reads a closing bracket, an element of a list, or a member of an object.
    fn step(&mut self, current: &mut Open, encoded: &mut Vec<u8>) -> Result<Step, JsonError> {
        let field = match (self.peek(), current.list) {
            (b']', _) => return self.expect(b']').map(|()| Step::EndList),
            (b'}', _) => return self.expect(b'}').map(|()| Step::EndMessage),
            (_, Some(list)) => Some(list),
            (_, None) => self.member_name(current)?,
        };
        let Some(field) = field else { return Ok(Step::Skip) };

        match field.kind {
            _ if field.is_list && current.list.is_none() => self.expect(b'[').map(|()| Step::BeginList(field)),
            Kind::Message(fields) => self.expect(b'{').map(|()| Step::Enter(field, fields)),
            _ => self.scalar(field, encoded).map(|()| Step::Continue),
        }
    }

    /// Reads the name of an object's member, and [claims](Open::claim) its field.
    fn member_name(&mut self, current: &mut Open) -> Result<Option<&'static FieldDescriptor>, JsonError> {
        let start = self.at;
        let Token { raw, text } = self.token()?;
        let has_value = self.peek() != b'n';
        current.claim(&text.unwrap_or_default(), has_value).map_err(|conflict| match conflict {
            Conflict::SameField => JsonError::DuplicateField(self.position(start), raw.into()),
            Conflict::SameOneof(oneof) => JsonError::OneofIsSet { at: self.position(start), field: raw.into(), oneof },
        })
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

    /// Reads the contents of a string, which are pieces of plain text with escapes between them.
    fn string(&mut self) -> Result<Cow<'a, str>, JsonError> {
        let json = self.json;
        let start = self.at;
        self.at += 1;

        let mut text = Cow::Borrowed("");
        loop {
            let plain = json[self.at..].split(|byte| matches!(byte, b'"' | b'\\')).next().unwrap_or_default();
            text += str::from_utf8(plain).map_err(|_| JsonError::InvalidUtf8(self.position(start)))?;
            self.at += plain.len();
            if json[self.at] == b'"' {
                self.at += 1;
                return Ok(text);
            }

            let (character, length) = unescape(&json[self.at..]).ok_or_else(|| self.lone_surrogate(start))?;
            text.to_mut().push(character);
            self.at += length;
        }
    }

    /// The error for half a surrogate pair. It quotes what stands in the place of the other half.
    fn lone_surrogate(&self, string_start: usize) -> JsonError {
        match self.json[self.at..].as_chunks::<UNICODE_ESCAPE_BYTES>().0.get(1) {
            Some(found) => JsonError::InvalidEscape(self.position(string_start), found.to_vec()),
            None => JsonError::IncompleteEscape,
        }
    }

    fn position(&self, at: usize) -> Position {
        let advance = |Position { line, column }, character| match character {
            '\n' => Position { line: line + 1, column: 1 },
            _ => Position { line, column: column + 1 },
        };
        String::from_utf8_lossy(&self.json[..at]).chars().fold(Position { line: 1, column: 1 }, advance)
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
    parse_integer(token.text.as_deref().unwrap_or(token.raw))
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
    fn a_quoted_integer_has_nothing_around_it() {
        let lease = |text| put(&format!(r#"{{"lease":"{text}"}}"#)).ok().map(|put| put.lease);
        assert_eq!(["5", "0.5e1"].map(lease), [Some(5); 2]);
        for text in ["5,000", "5 s", "0.5e1%", "5é", "5s", "5_000", "05", "5.0.0", "5-", " 5", "5 "] {
            assert_eq!(lease(text), None, "{text}");
        }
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
    fn escapes_are_decoded_and_the_first_fault_of_a_string_is_reported() {
        let json = r#"{"name":"\"\\\/\b\f\n\r\t \u00e9\ud83d\ude00z"}"#;
        let role: pb::AuthRoleAddRequest = read("/etcdserverpb.Auth/RoleAdd", json).expect("a role");
        assert_eq!(role.name, "\"\\/\x08\x0c\n\r\t \u{e9}\u{1f600}z");

        assert_eq!(put(r#"{"key":"\ud800"}"#), Err("proto: unexpected EOF".to_owned()));
        let error = "proto: syntax error (line 1:8): invalid UTF-8 in string";
        assert_eq!(encode(b"{\"key\":\"\xff\\ud800\"}", &[]), Err(error.to_owned()));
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
