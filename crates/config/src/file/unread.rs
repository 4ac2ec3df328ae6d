//! Finds the flags that the ignored parts of a file were meant to set.

use super::super::Notice;
use super::super::flags::{Flag, Kind};
use super::super::misconfiguration::{Reason, Source};
use super::super::setting::{Setting, Unused};
use super::super::spelling::flag_of_key;
use super::super::yaml::{Node, Type, Value};

/// How many names of a file are examined. With aliases, a small file can have very many.
const NAMES_MAX: usize = 1_000;

#[derive(Default)]
pub struct Unread {
    pub found: Vec<Unused>,
    examined: usize,
}

impl Unread {
    /// Examines an ignored setting or section. `section` is the name of the top-level section around it, if any, and
    /// `notice` the warning that it has caused.
    pub fn add(&mut self, section: &str, name: &str, node: &Node, reason: &Reason, notice: &Notice) {
        self.examined += 1;
        // By convention, a name with x- only holds an anchor for use elsewhere.
        if self.examined > NAMES_MAX || name.starts_with("x-") {
            return;
        }
        if let Value::Map(entries) = &node.value {
            let section = if section.is_empty() { name } else { section };
            for (name, node) in entries.iter().take(NAMES_MAX) {
                self.add(section, name, node, reason, notice);
            }
            return;
        }

        let section = section.to_lowercase();
        let prefix = ["peer", "discovery"].into_iter().find(|word| section.contains(word)).unwrap_or_default();
        // The section may be the first word of the flag, as in `audit: {log: PATH}`.
        if let Some(flag) = flag_of_key(prefix, name).or_else(|| flag_of_key(&section, name)) {
            let source = Source::File { name: name.to_owned(), line: node.line };
            let setting = Setting { flag, text: text_of(&flag, node), source };
            self.found.push(setting.unused(reason.clone(), Some(notice.clone())));
        }
    }
}

/// The value as a command line would have it.
fn text_of(flag: &Flag, node: &Node) -> String {
    let scalar = |node: &Node| match &node.value {
        Value::Scalar(_, Type::Integer(value)) if flag.kind == Kind::Duration => format!("{value}ns"),
        Value::Scalar(text, _) => text.to_string(),
        _ => String::new(),
    };
    match &node.value {
        Value::List(items) => items.iter().take(NAMES_MAX).map(scalar).collect::<Vec<_>>().join(","),
        _ => scalar(node),
    }
}
