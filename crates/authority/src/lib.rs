//! The certificate authority (CA) of a cluster.

pub mod issuing;
