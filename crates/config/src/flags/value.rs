//! The value of one flag: how a text is parsed into it, and how it is read as the Rust type of the flag's constant.

use std::time::Duration;

use kvorum_base::flags::list_items;
use kvorum_base::golang::{self, NumberError, NumberErrorReason};
use kvorum_base::shell;
use kvorum_base::urls::{self, Url};

use super::{CORS, DISCOVERY_ENDPOINTS, Flag, Group, Kind, LOG_OUTPUTS};
use crate::gates::GateSettings;
use crate::value_error::{SizeWithUnit, ValueError};

/// The value of a duration flag. As in Go, it may be negative.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Nanoseconds(pub i64);

impl Nanoseconds {
    /// The duration, or `None` if it is negative.
    pub fn non_negative(self) -> Option<Duration> {
        u64::try_from(self.0).ok().map(Duration::from_nanos)
    }

    /// The duration, or `None` if it is zero or negative.
    pub fn positive(self) -> Option<Duration> {
        self.non_negative().filter(|duration| !duration.is_zero())
    }

    /// The duration, or zero if it is negative.
    pub fn or_zero(self) -> Duration {
        self.non_negative().unwrap_or_default()
    }
}

/// The parsed value of a flag of any [`Kind`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    Text(String),
    Bool(bool),
    Unsigned(u64),
    Signed(i64),
    Duration(Nanoseconds),
    Urls(Vec<Url>),
    Texts(Vec<String>),
    Gates(GateSettings),
    Nothing,
}

impl Value {
    /// The flag's default, parsed.
    pub fn default_of(flag: &Flag) -> Value {
        let empty = match flag.kind {
            Kind::Urls => Value::Urls(Vec::new()),
            Kind::TextSet | Kind::SomeOf(_) => Value::Texts(Vec::new()),
            Kind::Gates => Value::Gates(GateSettings::default()),
            Kind::Ignored => Value::Nothing,
            _ => Value::Text(String::new()),
        };
        if flag.default.is_empty() {
            return empty;
        }
        Value::parse(flag, flag.default, &empty).expect("the defaults in the table parse; a test parses them all")
    }

    /// Parses `text` as a value of the flag. `old` is the flag's value so far: feature gates and the lists of
    /// Kvorum's own flags add to it, and an empty list of URLs keeps it.
    pub fn parse(flag: &Flag, text: &str, old: &Value) -> Result<Value, ValueError> {
        // etcd's flags must mean what they mean to etcd, to which quotes are part of a name or a path.
        let is_own = flag.group == Group::Own;
        let text = if is_own { shell::unquoted(text) } else { text };
        let flag_error = |error: NumberError| {
            SizeWithUnit::find(flag.name, text).map_or(ValueError::Unparsable(error.reason), ValueError::Size)
        };

        Ok(match flag.kind {
            Kind::Text => Value::Text(text.to_owned()),
            Kind::Bool => Value::Bool(golang::parse_bool(text).map_err(flag_error)?),
            Kind::Unsigned => Value::Unsigned(golang::parse_uint(text, 0).map_err(flag_error)?),
            Kind::Signed => Value::Signed(golang::parse_int(text, 0).map_err(flag_error)?),
            Kind::Unsigned32 => {
                let number = golang::parse_uint(text, 0)?;
                match u32::try_from(number) {
                    Ok(number) => Value::Unsigned(number.into()),
                    Err(_) => return Err(golang::out_of_range("ParseUint", text).into()),
                }
            }
            Kind::Duration => {
                // Only Kvorum's own flags accept days, as in `30d`. etcd refuses that unit, so its flags do here too.
                let parse = if is_own { golang::parse_duration_with_days } else { golang::parse_duration };
                Value::Duration(Nanoseconds(
                    parse(text).map_err(|_| ValueError::Unparsable(NumberErrorReason::Syntax))?,
                ))
            }
            Kind::Urls if text.is_empty() => old.clone(),
            Kind::Urls => Value::Urls(urls::parse_list(text)?),
            Kind::TextSet if is_own => {
                let mut texts: Vec<String> = list_items(text).map(str::to_owned).collect();
                if let Value::Texts(earlier) = old.clone() {
                    texts.extend(earlier);
                }
                texts.sort();
                texts.dedup();
                Value::Texts(texts)
            }
            Kind::TextSet => {
                let mut texts: Vec<String> = text.split(',').map(str::to_owned).collect();
                // Origins are URLs, which may have spaces around them.
                if flag.is(&CORS) {
                    texts = texts.iter().map(|origin| origin.trim().to_owned()).collect();
                }
                texts.sort();
                texts.dedup();
                // An empty text means an empty list, except for these two flags: they keep the empty item, which is
                // refused later, as in etcd.
                if texts == [""] && !flag.is(&LOG_OUTPUTS) && !flag.is(&DISCOVERY_ENDPOINTS) {
                    texts.clear();
                }
                Value::Texts(texts)
            }
            Kind::OneOf(allowed) if is_own => {
                let word = allowed.iter().find(|word| word.eq_ignore_ascii_case(text));
                Value::Text((*word.ok_or(ValueError::NoneOf(allowed))?).to_owned())
            }
            Kind::OneOf(allowed) if allowed.contains(&text) => Value::Text(text.to_owned()),
            Kind::OneOf(_) => return Err(ValueError::NotAllowed),
            Kind::SomeOf(allowed) => match text.split(',').find(|part| !allowed.contains(part)) {
                Some(part) => return Err(ValueError::PartNotAllowed(part.to_owned())),
                None => Value::Texts(text.split(',').map(str::to_owned).collect()),
            },
            Kind::Gates => {
                let mut gates = match old {
                    Value::Gates(gates) => gates.clone(),
                    _ => GateSettings::default(),
                };
                gates.add(text)?;
                Value::Gates(gates)
            }
            Kind::Ignored => Value::Nothing,
        })
    }
}

/// A Rust type as which the value of a flag is read.
pub trait FromValue: Sized {
    /// Returns `None` if the value has another type.
    fn from_value(value: Value) -> Option<Self>;
}

macro_rules! from_value {
    ($($variant:ident => $type:ty),+) => {$(
        impl FromValue for $type {
            fn from_value(value: Value) -> Option<Self> {
                if let Value::$variant(value) = value { Some(value) } else { None }
            }
        }
    )+};
}

from_value! {
    Text => String,
    Bool => bool,
    Unsigned => u64,
    Signed => i64,
    Duration => Nanoseconds,
    Urls => Vec<Url>,
    Texts => Vec<String>,
    Gates => GateSettings
}
