//! Short forms for what the programs require of an interface. They are checked by the compiler.

/// Each expression has its type.
macro_rules! typed {
    ($($value:expr => $type:ty;)*) => { $(let _value: $type = $value;)* };
}

/// Each struct has these fields and no others: programs build and destructure it.
macro_rules! fields {
    ($($name:ident { $($field:ident: $type:ty),* })*) => {
        $(const _: fn($name) = |$name { $($field),* }| { $(let _: $type = $field;)* };)*
    };
}

/// Each enum has these variants and no others: programs match on it without a wildcard.
macro_rules! variants {
    ($($name:ident { $($variant:ident),* })*) => {
        $(const _: fn($name) = |value| match value { $($name::$variant { .. })|* => {} };)*
    };
}

/// The types on the right implement the traits on the left.
macro_rules! implemented {
    ($([$($bounds:tt)*] $($type:ty),*;)*) => {$(
        const _: () = {
            const fn check<T: $($bounds)*>() {}
            $(check::<$type>();)*
        };
    )*};
}
