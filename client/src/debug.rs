//! `Debug` for types that hold tasks, streams, secrets or the data of many keys.

/// Implements `Debug` with only the listed fields.
macro_rules! debug_fields {
    ($name:ident $(: $($field:ident),+)?) => {
        impl std::fmt::Debug for $name {
            fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                formatter
                    .debug_struct(stringify!($name))
                    $($(.field(stringify!($field), &self.$field))+)?
                    .finish_non_exhaustive()
            }
        }
    };
}

pub(crate) use debug_fields;
