//! Output formats. Each type of response implements [`Answer`], which has a method for each format. [`Printer`] calls
//! the method for the format that `--write-out` selects.

use std::io::Write as _;
use std::path::Path;

use kvorum_client::response::ResponseHeader;
use kvorum_client::{KeyValue, MemberId};
use rustix::fs::{Stat, fstat, stat};

use crate::command::{EXIT_BAD_FEATURE, Failure};
pub use crate::print::print_bytes;
use kvorum_base::golang;

/// The file name that means standard output.
pub const STANDARD_STREAM: &str = "-";

/// Whether a file name means standard output. To etcdctl, `-` is a file like any other, so this warns if the caller
/// seems to expect that file.
pub fn is_standard_output(name: &str) -> bool {
    if name != STANDARD_STREAM {
        return false;
    }

    let identity = |file: Stat| (file.st_dev, file.st_ino);
    let is_discarded = fstat(std::io::stdout()).map(identity) == stat("/dev/null").map(identity);
    if is_discarded || Path::new(STANDARD_STREAM).exists() {
        eprintln!("Warning: - means standard output, so no file is written. For a file with this name, write ./-");
    }
    true
}

/// `--write-out`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    Simple,
    Fields,
    Json,
    Protobuf,
    Table,
}

impl Format {
    /// # Errors
    /// When the format is unknown.
    pub fn parse(name: &str) -> Result<Self, Failure> {
        match name {
            "simple" => Ok(Self::Simple),
            "fields" => Ok(Self::Fields),
            "json" => Ok(Self::Json),
            "protobuf" => Ok(Self::Protobuf),
            "table" => Ok(Self::Table),
            _ => Err(Failure::new(EXIT_BAD_FEATURE, "unsupported output format")),
        }
    }

    /// The failure of a command that lacks this format.
    pub fn unsupported(self) -> Failure {
        Failure::new(EXIT_BAD_FEATURE, format!("{} not supported as output format", self.name()))
    }

    fn name(self) -> &'static str {
        match self {
            Self::Simple => "simple",
            Self::Fields => "fields",
            Self::Json => "json",
            Self::Protobuf => "protobuf",
            Self::Table => "table",
        }
    }
}

/// Flags that change the output within a format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Style {
    /// `--hex`: ids, and in the simple format keys and values, in hexadecimal.
    pub is_hex: bool,
    /// `--print-value-only`: no keys in the simple format.
    pub value_only: bool,
}

/// A response that can be printed. If it does not support the selected format, the command fails with etcd's text and
/// exit code.
pub trait Answer {
    fn simple(&self, style: Style, text: &mut Text);

    fn fields(&self, _style: Style) -> Option<Text> {
        None
    }

    /// One line, without the line break.
    fn json(&self, _style: Style) -> Option<String> {
        None
    }

    /// The encoded protobuf message.
    fn protobuf(&self) -> Option<Vec<u8>> {
        None
    }

    fn table(&self, _style: Style) -> Option<String> {
        None
    }
}

/// Prints answers to standard output.
#[derive(Clone, Copy, Debug)]
pub struct Printer {
    pub format: Format,
    pub style: Style,
}

impl Printer {
    /// Formats an answer.
    ///
    /// # Errors
    /// When the answer does not support the format.
    pub fn render(&self, answer: &dyn Answer) -> Result<Vec<u8>, Failure> {
        let rendered = match self.format {
            Format::Simple => {
                let mut text = Text::default();
                answer.simple(self.style, &mut text);
                Some(text.0)
            }
            Format::Fields => answer.fields(self.style).map(|text| text.0),
            Format::Json => answer.json(self.style).map(|json| (json + "\n").into_bytes()),
            Format::Protobuf => answer.protobuf(),
            Format::Table => answer.table(self.style).map(String::into_bytes),
        };
        rendered.ok_or_else(|| self.format.unsupported())
    }

    /// # Errors
    /// When the answer does not support the format, or standard output is closed.
    pub fn print(&self, answer: &dyn Answer) -> Result<(), Failure> {
        print_bytes(&self.render(answer)?)
    }
}

/// Lines of output. They are bytes, because keys and values need not be UTF-8.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Text(pub Vec<u8>);

impl Text {
    pub fn line(&mut self, line: impl AsRef<[u8]>) {
        self.0.extend_from_slice(line.as_ref());
        self.0.push(b'\n');
    }

    /// `"Name" : value`.
    pub fn field(&mut self, name: &str, value: impl std::fmt::Display) {
        writeln!(self.0, "\"{name}\" : {value}").expect("a vector takes every byte");
    }

    /// `"Name" : "quoted value"`.
    pub fn quoted_field(&mut self, name: &str, value: &[u8]) {
        write!(self.0, "\"{name}\" : ").expect("a vector takes every byte");
        golang::append_quoted(&mut self.0, value);
        self.0.push(b'\n');
    }

    /// An id of a member or a cluster.
    pub fn id_field(&mut self, name: &str, id: u64, style: Style) {
        if style.is_hex {
            self.field(name, MemberId(id));
        } else {
            self.field(name, id);
        }
    }

    pub fn lease_field(&mut self, name: &str, id: i64, style: Style) {
        if style.is_hex {
            self.field(name, format_args!("{id:016x}"));
        } else {
            self.field(name, id);
        }
    }

    /// The response header, with which all output in the `fields` format begins.
    pub fn header_fields(&mut self, header: Option<&ResponseHeader>, style: Style) {
        let header = header.copied().unwrap_or_default();
        self.id_field("ClusterID", header.cluster_id, style);
        self.id_field("MemberID", header.member_id, style);
        if header.revision > 0 {
            self.field("Revision", header.revision);
        }
        self.field("RaftTerm", header.raft_term);
    }

    /// A key in the `fields` format. Each field name begins with `prefix`.
    pub fn key_value_fields(&mut self, prefix: &str, kv: &KeyValue, style: Style) {
        self.quoted_field(&format!("{prefix}Key"), &kv.key);
        self.field(&format!("{prefix}CreateRevision"), kv.create_revision);
        self.field(&format!("{prefix}ModRevision"), kv.mod_revision);
        self.field(&format!("{prefix}Version"), kv.version);
        self.quoted_field(&format!("{prefix}Value"), &kv.value);
        self.lease_field(&format!("{prefix}Lease"), kv.lease, style);
    }

    /// A key and its value, each on a line, in the simple format.
    pub fn key_value_lines(&mut self, kv: &KeyValue, style: Style) {
        let mut show = |bytes: &[u8]| match style.is_hex {
            true => {
                golang::append_hex_escaped(&mut self.0, bytes);
                self.0.push(b'\n');
            }
            false => self.line(bytes),
        };
        if !style.value_only {
            show(&kv.key);
        }
        show(&kv.value);
    }
}
