//! What the table of flags says about a flag, and the macro in which the table is written.

use std::marker::PhantomData;
use std::ops::Deref;

/// The declaration of a flag, for code that treats all flags alike, such as the parser and the help.
#[derive(Clone, Copy, Debug)]
pub struct Flag {
    /// The name without the leading dashes.
    pub name: &'static str,
    pub kind: Kind,
    /// The default as a user would write it on the command line.
    pub default: &'static str,
    pub support: Support,
    pub group: Group,
    pub help: &'static str,
}

impl Flag {
    /// Whether both declarations are of the same flag.
    pub fn is(&self, other: &Flag) -> bool {
        self.name == other.name
    }

    pub fn is_in(&self, flags: &[Flag]) -> bool {
        flags.iter().any(|flag| flag.is(self))
    }
}

/// A flag whose value is read as a `T`. The table of flags derives `T` from the flag's [`Kind`].
pub struct TypedFlag<T> {
    pub flag: Flag,
    pub(super) value_type: PhantomData<fn() -> T>,
}

impl<T> Deref for TypedFlag<T> {
    type Target = Flag;

    fn deref(&self) -> &Flag {
        &self.flag
    }
}

/// The type of a flag's value. The type decides how a value is parsed, and which of Go's error texts a bad value gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Text,
    Bool,
    /// Go's `uint` and `uint64`.
    Unsigned,
    /// Go's `int` and `int64`.
    Signed,
    /// etcd's own 32-bit flag type. A bad value gets the full error text of Go's `strconv.ParseUint`.
    Unsigned32,
    Duration,
    Urls,
    /// A comma-separated list, sorted and without duplicates.
    TextSet,
    /// Exactly one of the listed words.
    OneOf(&'static [&'static str]),
    /// A comma-separated list of the listed words.
    SomeOf(&'static [&'static str]),
    Gates,
    /// Accepts any value and ignores it.
    Ignored,
}

/// Whether a flag's value has an effect in Kvorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Support {
    /// The value has an effect.
    Real,
    /// Accepted but without effect, as in etcd itself.
    NoEffect,
    /// The flag configures something that Kvorum does not have, so a value other than the default causes a warning.
    /// The text is the reason that the warning and the help give.
    Meaningless(&'static str),
}

/// The section of the help in which a flag is listed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Group {
    Member,
    Clustering,
    Security,
    Auth,
    Monitoring,
    Logging,
    Tracing,
    Features,
    Unsafe,
    /// The flags that Kvorum has and etcd lacks.
    Own,
    /// Not shown in the help.
    Hidden,
}

/// Declares a [`TypedFlag`] constant for each entry, and `FLAGS`, the list of all entries in their order.
///
/// `FLAGS` repeats each declaration instead of naming its constant. Otherwise every constant would count as used, and
/// the compiler could not report a flag that no code reads.
macro_rules! flags {
    ($( $group:ident { $(
        $(#[doc = $help:literal])+
        $constant:ident: $kind:ident $(($words:expr))? =
            $name:literal, default $default:expr $(, support $support:expr)?;
    )+ } )+ @ignored [$($ignored:literal,)+]) => {
        $($(
            $(#[doc = $help])+
            pub(super) const $constant: TypedFlag<flags!(@type $kind)> = TypedFlag {
                flag: flags!(@flag $group, $name, Kind::$kind $(($words))?, $default, [$($help)*] $($support)?),
                value_type: std::marker::PhantomData,
            };
        )+)+

        pub(super) static FLAGS: &[Flag] = &[
            $($(flags!(@flag $group, $name, Kind::$kind $(($words))?, $default, [$($help)*] $($support)?),)+)+
            $(flags!(@flag Hidden, $ignored, Kind::Ignored, "", [] Support::NoEffect),)+
        ];
    };

    (@flag $group:ident, $name:expr, $kind:expr, $default:expr, [$($help:literal)*]) => {
        flags!(@flag $group, $name, $kind, $default, [$($help)*] Support::Real)
    };
    (@flag $group:ident, $name:expr, $kind:expr, $default:expr, [$($help:literal)*] $support:expr) => {
        Flag {
            name: $name,
            kind: $kind,
            default: $default,
            support: $support,
            group: Group::$group,
            // Each line of a doc comment begins with a space, which separates it from the line before.
            help: concat!($($help),*).trim_ascii_start(),
        }
    };

    (@type Text) => { String };
    (@type OneOf) => { String };
    (@type Bool) => { bool };
    (@type Unsigned) => { u64 };
    (@type Unsigned32) => { u64 };
    (@type Signed) => { i64 };
    (@type Duration) => { Nanoseconds };
    (@type Urls) => { Vec<kvorum_base::urls::Url> };
    (@type TextSet) => { Vec<String> };
    (@type SomeOf) => { Vec<String> };
    (@type Gates) => { $crate::gates::GateSettings };
}

pub(super) use flags;
