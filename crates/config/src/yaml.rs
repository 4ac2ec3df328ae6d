//! Parses a configuration file into a tree of values with line numbers, as etcd's YAML library does: types of YAML 1.1,
//! anchors and merges, the last of two equal names, and only the first document. Aliases share their values, so a small
//! file cannot expand into a large tree.
//!
//! It knows nothing about flags.

mod events;

use std::collections::{BTreeMap, HashMap};
use std::rc::Rc;

use base64::Engine as _;
use kvorum_base::golang::{self, quote};

use events::{Event, Events, Malformed};

/// Largest nesting depth of lists and mappings, including those behind aliases.
const DEPTH_MAX: usize = 64;

/// Largest number of entries that all merges (`<<`) of a file may copy.
const MERGED_ENTRIES_MAX: usize = 10_000;

/// The settings of a file, and the parts of the file that are ignored.
#[derive(Debug, Default)]
pub struct Document {
    pub entries: Rc<Entries>,
    pub repeats: Vec<Repeat>,
    /// The line at which a further document with content begins.
    pub ignored_from: Option<usize>,
    /// The content of the further documents, as far as it can be parsed.
    pub ignored: Vec<Node>,
}

/// A name that a mapping has twice.
#[derive(Debug)]
pub struct Repeat {
    pub name: Rc<str>,
    /// The top-level name above the mapping; empty for the top level itself.
    pub section: Rc<str>,
    pub ignored: Node,
    pub used_line: usize,
}

/// Sorted by the bytes of the names, the order in which etcd applies them.
pub type Entries = BTreeMap<Rc<str>, Node>;

/// A value, with the line of its name. A value without a name, such as a list item, has the line on which it starts.
#[derive(Clone, Debug)]
pub struct Node {
    pub line: usize,
    pub value: Value,
    /// Levels of lists and mappings in the value.
    height: usize,
}

#[derive(Clone, Debug)]
pub enum Value {
    /// An empty value, `~` or `null`.
    Null,
    /// The text as it is written, and its meaning.
    Scalar(Rc<str>, Type),
    List(Rc<[Node]>),
    Map(Rc<Entries>),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Type {
    Text,
    Bool(bool),
    /// A whole number, even if it is written with a decimal point or an exponent.
    Integer(i128),
    Fraction,
}

/// Why a file gives no tree of values. The number is that of the line.
#[derive(Debug, thiserror::Error)]
pub enum YamlError {
    #[error(transparent)]
    Malformed(#[from] Malformed),
    #[error("line {0}: expected `name: value`")]
    NoMapping(usize),
    #[error("line {0}: expected a value")]
    NoValue(usize),
    #[error("line {0}: more than {DEPTH_MAX} levels of lists and sections")]
    TooDeep(usize),
    #[error("line {0}: no anchor &{1} comes before; put a text with * in quotes")]
    UnknownAnchor(usize, String),
    #[error("line {0}: a name must be a text; put a value that begins with {{{{ in quotes")]
    NameIsNoText(usize),
    #[error("line {0}: << needs a section or a list of sections")]
    MergeOfNoSection(usize),
    #[error("line {0}: << copies more than {MERGED_ENTRIES_MAX} settings")]
    MergeTooLarge(usize),
    #[error("line {line}: {} is no !!{tag}", quote(.text))]
    WrongTag { line: usize, text: String, tag: String },
    #[error("line {0}: !!binary must be text in base64")]
    InvalidBinary(usize),
}

/// Parses a file that contains a mapping or nothing.
pub fn parse(bytes: &[u8]) -> Result<Document, YamlError> {
    let events = Events::new(bytes);
    let mut tree = Tree { events, anchors: HashMap::new(), section: Rc::default(), repeats: Vec::new(), merged: 0 };
    let mut content = None;
    loop {
        match tree.events.next()? {
            (Event::StreamStart | Event::DocumentStart, _) => {}
            (Event::DocumentEnd | Event::StreamEnd, _) => break,
            (first, line) => content = Some(tree.node(first, line, 0)?),
        }
    }
    let entries = match content {
        None | Some(Node { value: Value::Null, .. }) => Rc::default(),
        Some(Node { value: Value::Map(entries), .. }) => entries,
        Some(Node { line, .. }) => return Err(YamlError::NoMapping(line)),
    };
    let mut document = Document { entries, repeats: std::mem::take(&mut tree.repeats), ..Document::default() };
    tree.read_further_documents(&mut document);
    Ok(document)
}

struct Tree<'a> {
    events: Events<'a>,
    anchors: HashMap<String, Node>,
    /// The top-level name whose value is being read.
    section: Rc<str>,
    repeats: Vec<Repeat>,
    merged: usize,
}

impl Tree<'_> {
    /// Builds the value that starts with an event, including all events that belong to it.
    fn node(&mut self, first: Event, line: usize, depth: usize) -> Result<Node, YamlError> {
        if depth > DEPTH_MAX {
            return Err(YamlError::TooDeep(line));
        }
        let above = |nodes: &mut dyn Iterator<Item = &Node>| nodes.map(|node| node.height).max().unwrap_or(0) + 1;
        let (anchor, height, value) = match first {
            Event::Alias(name) => {
                let node = self.anchors.get(&name).ok_or(YamlError::UnknownAnchor(line, name))?;
                (None, node.height, node.value.clone())
            }
            Event::Scalar { anchor, tag, text, is_plain } => {
                (anchor, 0, scalar(line, &text, tag.as_deref(), is_plain)?)
            }
            Event::ListStart { anchor } => {
                let items = self.items(depth)?;
                (anchor, above(&mut items.iter()), Value::List(items.into()))
            }
            Event::MapStart { anchor } => {
                let entries = self.entries(depth)?;
                (anchor, above(&mut entries.values()), Value::Map(entries.into()))
            }
            _ => return Err(YamlError::NoValue(line)),
        };
        if height > DEPTH_MAX {
            return Err(YamlError::TooDeep(line));
        }
        let node = Node { line, value, height };
        self.anchors.extend(anchor.map(|anchor| (anchor, node.clone())));
        Ok(node)
    }

    fn items(&mut self, depth: usize) -> Result<Vec<Node>, YamlError> {
        let mut items = Vec::new();
        loop {
            match self.events.next()? {
                (Event::End, _) => return Ok(items),
                (first, line) => items.push(self.node(first, line, depth + 1)?),
            }
        }
    }

    fn entries(&mut self, depth: usize) -> Result<Entries, YamlError> {
        let mut entries = Entries::new();
        let mut written = HashMap::new();
        loop {
            let (first, line) = self.events.next()?;
            let is_merge = match &first {
                Event::End => return Ok(entries),
                Event::Scalar { text, is_plain, tag, .. } => text == "<<" && (*is_plain || tag.is_some()),
                _ => false,
            };
            let Value::Scalar(name, _) = self.node(first, line, depth + 1)?.value else {
                return Err(YamlError::NameIsNoText(line));
            };
            if depth == 0 {
                self.section = Rc::clone(&name);
            }
            let (first, first_line) = self.events.next()?;
            let node = Node { line, ..self.node(first, first_line, depth + 1)? };
            if is_merge {
                self.merge(&node, &mut entries)?;
                continue;
            }
            if let Some(ignored) = written.insert(Rc::clone(&name), node.clone()) {
                let section = if depth == 0 { Rc::default() } else { Rc::clone(&self.section) };
                self.repeats.push(Repeat { name: Rc::clone(&name), section, ignored, used_line: line });
            }
            entries.insert(name, node);
        }
    }

    /// As in etcd, merged entries replace those before them. Of several mappings, the first has precedence.
    fn merge(&mut self, node: &Node, entries: &mut Entries) -> Result<(), YamlError> {
        let sources = match &node.value {
            Value::List(items) => items,
            _ => std::slice::from_ref(node),
        };
        for source in sources.iter().rev() {
            let Value::Map(source) = &source.value else {
                return Err(YamlError::MergeOfNoSection(node.line));
            };
            self.merged += source.len() + 1;
            if self.merged > MERGED_ENTRIES_MAX {
                return Err(YamlError::MergeTooLarge(node.line));
            }
            entries.extend(source.iter().map(|(name, node)| (Rc::clone(name), node.clone())));
        }
        Ok(())
    }

    /// Reads what follows the first document. etcd does not read that far, so errors do not count.
    fn read_further_documents(&mut self, document: &mut Document) {
        let mut last = 1;
        loop {
            match self.events.next() {
                Ok((Event::StreamEnd, _)) => return,
                Ok((Event::DocumentStart | Event::DocumentEnd, line)) => last = line,
                Ok((Event::Scalar { text, .. }, _)) if text.is_empty() => {}
                Ok((first, line)) => {
                    document.ignored_from.get_or_insert(line);
                    let Ok(node) = self.node(first, line, 0) else { return };
                    document.ignored.push(node);
                }
                Err(_) => {
                    document.ignored_from.get_or_insert(last);
                    return;
                }
            }
        }
    }
}

fn scalar(line: usize, text: &str, tag: Option<&str>, is_plain: bool) -> Result<Value, YamlError> {
    let as_text = |text: &str| Value::Scalar(text.into(), Type::Text);
    let Some(tag) = tag else { return Ok(if is_plain { resolve(text) } else { as_text(text) }) };
    match (tag.strip_prefix("tag:yaml.org,2002:").unwrap_or_default(), resolve(text)) {
        ("null", value @ Value::Null)
        | ("bool", value @ Value::Scalar(_, Type::Bool(_)))
        | ("int" | "float", value @ Value::Scalar(_, Type::Integer(_)))
        | ("float", value @ Value::Scalar(_, Type::Fraction)) => Ok(value),
        (name @ ("null" | "bool" | "int" | "float"), _) => {
            Err(YamlError::WrongTag { line, text: text.to_owned(), tag: name.to_owned() })
        }
        ("binary", _) => {
            let bytes = base64::engine::general_purpose::STANDARD.decode(text.replace(['\r', '\n'], ""));
            let decoded = bytes.ok().and_then(|bytes| String::from_utf8(bytes).ok());
            decoded.map(|text| as_text(&text)).ok_or(YamlError::InvalidBinary(line))
        }
        _ => Ok(as_text(text)),
    }
}

/// The meaning of a value without quotes.
fn resolve(text: &str) -> Value {
    let meaning = match text.to_ascii_lowercase().as_str() {
        _ if matches!(text, "" | "~" | "null" | "Null" | "NULL") => return Value::Null,
        "true" | "yes" | "on" | "y" => Type::Bool(true),
        "false" | "no" | "off" | "n" => Type::Bool(false),
        _ => number(text).unwrap_or(Type::Text),
    };
    Value::Scalar(text.into(), meaning)
}

fn number(text: &str) -> Option<Type> {
    if !text.starts_with(|first: char| first.is_ascii_digit() || "+-.".contains(first)) {
        return None;
    }
    let digits = text.replace('_', "");
    let signed = golang::parse_int(&digits, 0).map(i128::from);
    if let Ok(integer) = signed.or_else(|_| golang::parse_uint(&digits, 0).map(i128::from)) {
        return Some(Type::Integer(integer));
    }
    // etcd passes the number through JSON, which has the shortest digits that identify it, like Rust's text.
    let float = digits.parse::<f64>().ok().filter(|float| float.is_finite())?;
    Some(float.to_string().parse().map_or(Type::Fraction, Type::Integer))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// A file on one line: `name=value` in order, with `[...]` and `{...}`.
    fn read(bytes: impl AsRef<[u8]>) -> String {
        fn shown(node: &Node) -> String {
            match &node.value {
                Value::Null => "null".to_owned(),
                Value::Scalar(text, Type::Text) => format!("{text:?}"),
                Value::Scalar(_, Type::Bool(value)) => value.to_string(),
                Value::Scalar(_, Type::Integer(value)) => value.to_string(),
                Value::Scalar(text, Type::Fraction) => format!("~{text}"),
                Value::List(items) => format!("[{}]", items.iter().map(shown).collect::<Vec<_>>().join(",")),
                Value::Map(entries) => format!("{{{}}}", map(entries)),
            }
        }
        fn map(entries: &Entries) -> String {
            entries.iter().map(|(name, node)| format!("{name}={}", shown(node))).collect::<Vec<_>>().join(" ")
        }
        match parse(bytes.as_ref()) {
            Ok(document) => map(&document.entries),
            Err(error) => format!("error: {error}"),
        }
    }

    #[test]
    fn files_are_read() {
        for (text, expected) in [
            ("", ""),
            ("# nothing\n---\n\n", ""),
            (
                "a: 1\nb: 'x # y''z'   # comment\nc:\nd: \"\\u0041\\n\"\ne: ~\n",
                "a=1 b=\"x # y'z\" c=null d=\"A\\n\" e=null",
            ),
            ("urls: http://a:1,http://b:2#c\n", r#"urls="http://a:1,http://b:2#c""#),
            ("s:\n  k: v\n  l: [a, 'b,c']\nt: x", r#"s={k="v" l=["a","b,c"]} t="x""#),
            ("l:\n- a\n- b\nm:\n  - 'c'\n", r#"l=["a","b"] m=["c"]"#),
            ("l: [\na,\n  b\n]\nm: []", r#"l=["a","b"] m=[]"#),
            ("{\"a\": true,\n\t\"s\": {\"b\": [\"c\"],\n \"d\": null}}", r#"a=true s={b=["c"] d=null}"#),
            ("'quoted name': 1", "quoted name=1"),
            ("a: |\n  b\n  c\nd: >-\n  e\n  f\ng: |\n  h", r#"a="b\nc\n" d="e f" g="h""#),
            ("\u{feff}a: 'b'#c\r\nd:\t\"e,\r\nf\"\r\n", r#"a="b" d="e, f""#),
            ("a: [010, 08, 0x1f, 1_000, +5, -0b11, 5.0, 8.589934592e+09]", "a=[8,8,31,1000,5,-3,5,8589934592]"),
            ("a: [1.5, 1:30, 5s, -inf, Yes, off, '1']", r#"a=[~1.5,"1:30","5s","-inf",true,false,"1"]"#),
            ("a: [!!str 5, !!int '5', !!binary eA==, !own 5, !!null '']", r#"a=["5",5,"x","5",null]"#),
            ("a: {b: 1}\na: {c: 2}", "a={c=2}"),
            ("a: &x {b: &y 1, c: 2}\nd: {b: 0, <<: *x, c: 3}\ne: *y", "a={b=1 c=2} d={b=1 c=3} e=1"),
            ("<<: [{a: 1}, {a: 2, b: 2}]", "a=1 b=2"),
            ("a: 1\n---\nb: [", "a=1"),
        ] {
            assert_eq!(read(text), expected, "{text}");
        }
        let units = || "\u{feff}a: ü\r\n".encode_utf16();
        assert_eq!(read(units().flat_map(u16::to_le_bytes).collect::<Vec<_>>()), r#"a="ü""#);
        assert_eq!(read(units().flat_map(u16::to_be_bytes).collect::<Vec<_>>()), r#"a="ü""#);
    }

    #[test]
    fn errors_mention_the_line() {
        for (text, expected) in [
            (&b"a"[..], "line 1: expected `name: value`"),
            (b"- a", "line 1: expected `name: value`"),
            (b"a: 1\n  b: 2", "line 2: mapping values are not allowed in this context"),
            (b"a:\n  b: 1\n c: 2", "line 3: did not find expected key while parsing a block mapping from line 1"),
            (b"a: 1\nb: 'c", "line 2: found unexpected end of stream while scanning a quoted scalar"),
            (
                b"a:\n\tb: 1",
                "line 2: found character that cannot start any token while scanning for the next token; indent with \
                 spaces, not with tabs",
            ),
            (b"a: 1\n# gr\xfcn\n", "line 2: invalid leading UTF-8 octet; save the file as plain text in UTF-8"),
            (b"a: &x [*x]", "line 1: no anchor &x comes before; put a text with * in quotes"),
            (b"a: !!int b", "line 1: \"b\" is no !!int"),
            (b"a: {{ b }}", "line 1: a name must be a text; put a value that begins with {{ in quotes"),
            (b"<<: a", "line 1: << needs a section or a list of sections"),
        ] {
            assert_eq!(read(text), format!("error: {expected}"), "{}", text.escape_ascii());
        }
        assert!(read("a:\u{a0}1\nb: 2").contains("no-break spaces"));
    }

    #[test]
    fn a_small_file_cannot_become_a_large_tree() {
        assert!(read(format!("a: {}", "[".repeat(1_000_000))).contains("more than 64 levels"));
        assert!(read("- ".repeat(1_000_000)).contains("more than 64 levels"));
        let doubling = |levels: usize| {
            let lines = (0..levels).map(|level| format!("a{0}: &a{0} [*a{level}, *a{level}]\n", level + 1));
            format!("a0: &a0 x\n{}", lines.collect::<String>())
        };
        assert_eq!(parse(doubling(60).as_bytes()).expect("the values are shared").entries.len(), 61);
        assert!(read(doubling(70)).contains("more than 64 levels"));
        assert!(read(format!("a: &a {{b: 1}}\n{}", "<<: *a\n".repeat(6_000))).contains("more than 10000 settings"));
    }

    proptest! {
        #[test]
        fn nothing_panics(text in "[a-c:\\-\\[\\]{},'\"#&*!|<>?%\\\\ \n\t~é]{0,60}") {
            drop(parse(text.as_bytes()));
        }
    }
}
