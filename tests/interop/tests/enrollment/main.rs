//! Clusters of `kvorum init` and `kvorum join`, with members in the foreground. `tests/packages/recipes` tries them as
//! services.

mod credentials;
mod disasters;
mod endurance;
mod joins;
mod machine;
