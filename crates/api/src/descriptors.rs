//! Descriptors of all messages: the names, numbers and types of their fields. Decoders need them to distinguish a known
//! field from one that only has the same number, and the JSON gateway uses them to convert any message.

/// The fields of a message, in the order of etcd's definitions.
pub type Fields = &'static [FieldDescriptor];

#[derive(Clone, Copy, Debug)]
pub struct FieldDescriptor {
    pub number: u32,
    /// `range_end`
    pub name: &'static str,
    /// `rangeEnd`
    pub json_name: &'static str,
    pub kind: Kind,
    pub is_list: bool,
    /// The full name of its oneof: `etcdserverpb.Compare.target_union`.
    pub oneof: Option<&'static str>,
}

#[derive(Clone, Copy, Debug)]
pub enum Kind {
    Bool,
    Int32,
    Int64,
    Uint32,
    Uint64,
    /// Bytes that must be UTF-8.
    Text,
    Bytes,
    /// The numbers and names of its values.
    Enum(&'static [(i32, &'static str)]),
    Message(Fields),
}

/// A message whose fields are known.
pub trait Described {
    const FIELDS: Fields;
}

/// A method of a gRPC service.
#[derive(Debug)]
pub struct MethodDescriptor {
    /// `/etcdserverpb.KV/Range`
    pub path: &'static str,
    pub request: Fields,
    pub response: Fields,
}

/// Finds a method by its gRPC path.
#[must_use]
pub fn method(path: &str) -> Option<&'static MethodDescriptor> {
    METHODS.iter().find(|method| method.path == path)
}

include!("generated/descriptors.rs");
