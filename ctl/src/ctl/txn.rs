//! `txn`: reads comparisons and requests line by line, and sends them as one transaction. An empty line ends each list.

mod syntax;

use std::io::BufRead;

use kvorum_api::etcdserverpb::{ResponseOp, TxnResponse as Message, response_op};
use kvorum_client::{OpResponse, TxnResponse};
use prost::Message as _;

use super::messages::{delete_json, get_json, put_json, with_header};
use super::output::{Answer, Style, Text, print_bytes};
use super::session;
use crate::command::{Action, Command, EXIT_INVALID_INPUT, Failure, Flag, Parsed};
use kvorum_base::golang::json::Object;

pub use syntax::split;

const INTERACTIVE: Flag = Flag::switch("interactive", "print what to type next").short('i');

pub const COMMAND: Command = Command {
    name: "txn",
    operands: "[options]",
    about: "Compare keys, and write or read depending on the result, in one step",
    long: "Run a transaction, which is read from standard input as three lists of lines: comparisons, what to do if \
        all of\nthem are true, and what to do otherwise. An empty line ends each list, even an empty list.\n\nA \
        comparison is create, mod, version, value or lease of a key, then =, !=, < or >, and a value in quotes. A key\n\
        that does not exist has version \"0\". The requests are put, get and del with their flags.",
    examples: &[
        (
            "Change a key only if it is still \"blue\"",
            "echo 'value(\"/app/color\") = \"blue\"\n\nput /app/color green\n\nget /app/color\n' | kvorumctl txn",
        ),
        (
            "Create a key only if it does not exist",
            "echo 'version(\"/app/owner\") = \"0\"\n\nput /app/owner host-a\n\nget /app/owner\n' | kvorumctl txn",
        ),
        ("Prompt for each list", "kvorumctl txn --interactive"),
    ],
    flags: &[INTERACTIVE],
    action: Action::Perform(run),
};

fn run(parsed: &Parsed) -> Result<(), Failure> {
    if !parsed.operands.is_empty() {
        return Err(Failure::usage("txn command does not accept argument"));
    }
    let prompt = |text: &str| match parsed.is_set(&INTERACTIVE) {
        true => print_bytes(format!("{text}\n").as_bytes()),
        false => Ok(()),
    };
    session::run(parsed, async |session| {
        let mut input = std::io::stdin().lock();
        prompt("compares:")?;
        let compares = read_list(&mut input, syntax::compare)?;
        prompt("success requests (get, put, del):")?;
        let success = read_list(&mut input, syntax::request)?;
        prompt("failure requests (get, put, del):")?;
        let failure = read_list(&mut input, syntax::request)?;
        let answer = session.client.txn().when(compares).then(success).otherwise(failure).await?;
        session.printer.print(&answer)
    })
}

/// Reads and parses lines up to an empty one.
fn read_list<T>(
    input: &mut impl BufRead,
    mut parse: impl FnMut(&str) -> Result<T, Failure>,
) -> Result<Vec<T>, Failure> {
    let mut list = Vec::new();
    loop {
        let mut line = Vec::new();
        let read_bytes = input.read_until(b'\n', &mut line);
        match read_bytes {
            Ok(_) if line.last() == Some(&b'\n') => {}
            // Like etcdctl, refuse a last line without a line break.
            Ok(_) => return Err(Failure::new(EXIT_INVALID_INPUT, "EOF")),
            Err(error) => return Err(Failure::new(EXIT_INVALID_INPUT, error.to_string())),
        }
        let line = String::from_utf8(line)
            .map_err(|_| Failure::new(EXIT_INVALID_INPUT, "a line is no UTF-8: write other bytes as \"\\xNN\""))?;
        match line.trim() {
            "" => return Ok(list),
            line => list.push(parse(line)?),
        }
    }
}

impl Answer for TxnResponse {
    fn simple(&self, style: Style, text: &mut Text) {
        text.line(if self.succeeded { "SUCCESS" } else { "FAILURE" });
        for response in &self.responses {
            text.line("");
            match response {
                OpResponse::Get(response) => response.simple(style, text),
                OpResponse::Put(response) => response.simple(style, text),
                OpResponse::Delete(response) => response.simple(style, text),
                OpResponse::Txn(response) => response.simple(style, text),
            }
        }
    }

    fn fields(&self, style: Style) -> Option<Text> {
        let mut text = Text::default();
        text.header_fields(Some(&self.header), style);
        text.field("Succeeded", self.succeeded);
        for response in &self.responses {
            let fields = match response {
                OpResponse::Get(response) => response.fields(style)?,
                OpResponse::Put(response) => response.fields(style)?,
                OpResponse::Delete(response) => response.fields(style)?,
                OpResponse::Txn(response) => response.fields(style)?,
            };
            text.0.extend(fields.0);
        }
        Some(text)
    }

    fn json(&self, _style: Style) -> Option<String> {
        Some(txn_json(self).finish())
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(to_message(self).encode_to_vec())
    }
}

fn txn_json(answer: &TxnResponse) -> Object {
    let responses = answer.responses.iter().map(|response| {
        let (name, object) = match response {
            OpResponse::Get(response) => ("response_range", get_json(response)),
            OpResponse::Put(response) => ("response_put", put_json(response)),
            OpResponse::Delete(response) => ("response_delete_range", delete_json(response)),
            OpResponse::Txn(response) => ("response_txn", txn_json(response)),
        };
        Object::new().object("Response", Some(Object::new().object(name, Some(object)))).finish()
    });
    with_header(Some(&answer.header)).truth("succeeded", answer.succeeded).list("responses", responses)
}

fn to_message(answer: &TxnResponse) -> Message {
    let responses = answer.responses.iter().map(|response| {
        let response = match response.clone() {
            OpResponse::Get(response) => response_op::Response::ResponseRange(response),
            OpResponse::Put(response) => response_op::Response::ResponsePut(response),
            OpResponse::Delete(response) => response_op::Response::ResponseDeleteRange(response),
            OpResponse::Txn(response) => response_op::Response::ResponseTxn(to_message(&response)),
        };
        ResponseOp { response: Some(response) }
    });
    Message { header: Some(answer.header), succeeded: answer.succeeded, responses: responses.collect() }
}
