//! Builds a profile in the format of pprof (`profile.proto`), compressed with gzip as Go sends it.

use std::collections::BTreeMap;
use std::io::Write;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use flate2::Compression;
use flate2::write::GzEncoder;
use prost::Message;

use crate::symbols::{Symbols, readable};

#[derive(Clone, PartialEq, Message)]
struct ValueType {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(int64, tag = "2")]
    unit: i64,
}

#[derive(Clone, PartialEq, Message)]
struct Label {
    #[prost(int64, tag = "1")]
    key: i64,
    #[prost(int64, tag = "2")]
    text: i64,
}

#[derive(Clone, PartialEq, Message)]
struct Sample {
    #[prost(uint64, repeated, tag = "1")]
    location_ids: Vec<u64>,
    #[prost(int64, repeated, tag = "2")]
    values: Vec<i64>,
    #[prost(message, repeated, tag = "3")]
    labels: Vec<Label>,
}

#[derive(Clone, PartialEq, Message)]
struct Mapping {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(uint64, tag = "2")]
    memory_start: u64,
    #[prost(uint64, tag = "3")]
    memory_limit: u64,
    #[prost(uint64, tag = "4")]
    file_offset: u64,
    #[prost(int64, tag = "5")]
    filename: i64,
    #[prost(bool, tag = "7")]
    has_functions: bool,
}

#[derive(Clone, PartialEq, Message)]
struct Line {
    #[prost(uint64, tag = "1")]
    function_id: u64,
}

#[derive(Clone, PartialEq, Message)]
struct Location {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(uint64, tag = "2")]
    mapping_id: u64,
    #[prost(uint64, tag = "3")]
    address: u64,
    #[prost(message, repeated, tag = "4")]
    lines: Vec<Line>,
}

#[derive(Clone, PartialEq, Message)]
struct Function {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(int64, tag = "2")]
    name: i64,
    #[prost(int64, tag = "3")]
    system_name: i64,
}

#[derive(Clone, PartialEq, Message)]
struct Encoded {
    #[prost(message, repeated, tag = "1")]
    sample_types: Vec<ValueType>,
    #[prost(message, repeated, tag = "2")]
    samples: Vec<Sample>,
    #[prost(message, repeated, tag = "3")]
    mappings: Vec<Mapping>,
    #[prost(message, repeated, tag = "4")]
    locations: Vec<Location>,
    #[prost(message, repeated, tag = "5")]
    functions: Vec<Function>,
    #[prost(string, repeated, tag = "6")]
    strings: Vec<String>,
    #[prost(int64, tag = "9")]
    time_nanos: i64,
    #[prost(int64, tag = "10")]
    duration_nanos: i64,
    #[prost(message, optional, tag = "11")]
    period_type: Option<ValueType>,
    #[prost(int64, tag = "12")]
    period: i64,
}

/// What a value of a sample means.
pub struct Unit {
    pub kind: &'static str,
    pub unit: &'static str,
}

/// A profile to which samples are added.
pub struct Profile {
    encoded: Encoded,
    strings: BTreeMap<String, i64>,
    /// Ids of functions by symbol, and of locations by address.
    functions: BTreeMap<String, u64>,
    locations: BTreeMap<u64, u64>,
    /// Positions of samples by thread and stack, so that equal ones are one sample.
    stacks: BTreeMap<(i64, Vec<u64>), usize>,
}

impl Profile {
    pub fn new(units: &[Unit], began: SystemTime) -> Profile {
        let mut profile = Profile {
            encoded: Encoded::default(),
            strings: BTreeMap::new(),
            functions: BTreeMap::new(),
            locations: BTreeMap::new(),
            stacks: BTreeMap::new(),
        };
        // The format requires that the first string is empty.
        profile.string("");
        for unit in units {
            let value = ValueType { kind: profile.string(unit.kind), unit: profile.string(unit.unit) };
            profile.encoded.sample_types.push(value);
        }
        profile.encoded.period_type = profile.encoded.sample_types.last().cloned();
        profile.encoded.time_nanos = nanoseconds(began.duration_since(UNIX_EPOCH).unwrap_or_default());
        profile
    }

    pub fn set_period(&mut self, period_nanoseconds: i64, duration: Duration) {
        self.encoded.period = period_nanoseconds;
        self.encoded.duration_nanos = nanoseconds(duration);
    }

    /// Adds a stack of code addresses, innermost first, with one value for each unit. The thread's name becomes a
    /// label: `go tool pprof -tagroot=thread` shows it.
    pub fn add_stack(&mut self, thread: &str, stack: &[u64], values: &[i64], symbols: &mut Symbols) {
        if self.encoded.mappings.is_empty() {
            for (index, mapping) in symbols.mappings().iter().enumerate() {
                let filename = self.string(&mapping.path);
                self.encoded.mappings.push(Mapping {
                    id: index as u64 + 1,
                    memory_start: mapping.start,
                    memory_limit: mapping.end,
                    file_offset: mapping.offset,
                    filename,
                    has_functions: true,
                });
            }
        }
        let location_ids = stack.iter().map(|address| self.location(*address, symbols)).collect();
        let thread = self.string(thread);
        self.add_sample(thread, location_ids, values);
    }

    /// Adds something that has a name but no address.
    pub fn add_named(&mut self, name: &str, value: i64) {
        let lines = vec![Line { function_id: self.function(name, name) }];
        let id = self.encoded.locations.len() as u64 + 1;
        self.encoded.locations.push(Location { id, lines, ..Location::default() });
        self.add_sample(0, vec![id], &[value]);
    }

    /// `thread` is the number of a string; 0 for none.
    fn add_sample(&mut self, thread: i64, location_ids: Vec<u64>, values: &[i64]) {
        let labels = if thread == 0 { Vec::new() } else { vec![Label { key: self.string("thread"), text: thread }] };
        let samples = &mut self.encoded.samples;
        match self.stacks.get(&(thread, location_ids.clone())) {
            Some(index) => {
                samples[*index].values.iter_mut().zip(values).for_each(|(sum, value)| *sum += value);
            }
            None => {
                self.stacks.insert((thread, location_ids.clone()), samples.len());
                samples.push(Sample { location_ids, values: values.to_vec(), labels });
            }
        }
    }

    fn location(&mut self, address: u64, symbols: &mut Symbols) -> u64 {
        if let Some(id) = self.locations.get(&address) {
            return *id;
        }
        let symbol = symbols.symbol(address);
        let lines = symbol.map(|symbol| Line { function_id: self.function(&symbol, &readable(&symbol)) });
        let has_address = |mapping: &&Mapping| (mapping.memory_start..mapping.memory_limit).contains(&address);
        let mapping_id = self.encoded.mappings.iter().find(has_address).map_or(0, |mapping| mapping.id);
        let id = self.encoded.locations.len() as u64 + 1;
        self.encoded.locations.push(Location { id, mapping_id, address, lines: lines.into_iter().collect() });
        self.locations.insert(address, id);
        id
    }

    /// With a symbol as its second name, `go tool pprof` does not shorten the first.
    fn function(&mut self, symbol: &str, name: &str) -> u64 {
        if let Some(id) = self.functions.get(symbol) {
            return *id;
        }
        let id = self.functions.len() as u64 + 1;
        let function = Function { id, name: self.string(name), system_name: self.string(symbol) };
        self.encoded.functions.push(function);
        self.functions.insert(symbol.to_owned(), id);
        id
    }

    fn string(&mut self, text: &str) -> i64 {
        if let Some(index) = self.strings.get(text) {
            return *index;
        }
        let index = self.encoded.strings.len() as i64;
        self.encoded.strings.push(text.to_owned());
        self.strings.insert(text.to_owned(), index);
        index
    }

    pub fn into_gzip(self) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        let written = encoder.write_all(&self.encoded.encode_to_vec());
        written.and_then(|()| encoder.finish()).expect("writing to memory cannot fail")
    }
}

fn nanoseconds(duration: Duration) -> i64 {
    i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX)
}
