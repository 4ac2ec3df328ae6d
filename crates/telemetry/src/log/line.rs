//! Formats a log line. Pure functions of level, time, caller, message and fields.

use std::time::Duration;

use super::Level;
use crate::escapes::escape_controls;
use kvorum_base::golang::duration_text;
use kvorum_base::golang::json::escape_into;

/// The value of a field.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    Text(String),
    Signed(i64),
    Unsigned(u64),
    Float(f64),
    Bool(bool),
    /// Written as Go writes it: `1m0s`.
    Duration(Duration),
    List(Vec<String>),
}

impl Value {
    pub fn text(text: &str) -> Value {
        Value::Text(text.to_owned())
    }

    pub fn list<T: ToString>(items: &[T]) -> Value {
        Value::List(items.iter().map(T::to_string).collect())
    }

    pub fn to_json(&self) -> String {
        let mut text = String::new();
        value_into(&mut text, self, ",");
        text
    }
}

pub(super) fn json<N: AsRef<str>>(
    level: Level,
    time: &str,
    caller: &str,
    message: &str,
    fields: &[(N, Value)],
) -> String {
    let mut line = format!(r#"{{"level":"{}","ts":"{time}","caller":"#, level.as_str());
    quote_into(&mut line, caller);
    line.push_str(r#","msg":"#);
    quote_into(&mut line, message);
    for (name, value) in fields {
        line.push(',');
        quote_into(&mut line, name.as_ref());
        line.push(':');
        value_into(&mut line, value, ",");
    }
    line.push_str("}\n");
    line
}

pub(super) fn console<N: AsRef<str>>(
    level: Level,
    time: &str,
    caller: &str,
    message: &str,
    fields: &[(N, Value)],
) -> String {
    let mut line = format!("{time}\t{}\t{caller}\t", level.as_str());
    // Unlike zap, escape the message too, so that it stays on one line.
    line.push_str(&escape_controls(message));
    for (index, (name, value)) in fields.iter().enumerate() {
        line.push_str(if index == 0 { "\t{" } else { ", " });
        quote_into(&mut line, name.as_ref());
        line.push_str(": ");
        value_into(&mut line, value, ", ");
    }
    line.push_str(if fields.is_empty() { "\n" } else { "}\n" });
    line
}

/// Shortens the caller as zap does, to the last directory and the file. `src` says nothing, so the directory above it
/// is used instead: `server/src/main.rs` line 41 becomes `server/main.rs:41`.
pub(super) fn short_caller(file: &str, line: u32) -> String {
    let mut parts: Vec<&str> = file.rsplit(['/', '\\']).filter(|part| *part != "src").take(2).collect();
    parts.reverse();
    format!("{}:{line}", parts.join("/"))
}

fn quote_into(line: &mut String, text: &str) {
    let mut json = String::with_capacity(text.len());
    escape_into(&mut json, text);
    line.push('"');
    line.push_str(&escape_controls(&json));
    line.push('"');
}

fn value_into(line: &mut String, value: &Value, separator: &str) {
    let written = match value {
        Value::Text(text) => {
            quote_into(line, text);
            return;
        }
        Value::List(items) => {
            line.push('[');
            for (index, item) in items.iter().enumerate() {
                if index > 0 {
                    line.push_str(separator);
                }
                quote_into(line, item);
            }
            line.push(']');
            return;
        }
        Value::Duration(duration) => format!("\"{}\"", duration_text(*duration)),
        Value::Signed(number) => number.to_string(),
        Value::Unsigned(number) => number.to_string(),
        // JSON has no such numbers; zap writes them as strings too.
        Value::Float(number) if !number.is_finite() => format!("\"{number}\""),
        Value::Float(number) => number.to_string(),
        Value::Bool(flag) => flag.to_string(),
    };
    line.push_str(&written);
}
