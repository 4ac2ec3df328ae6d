//! What Kvorum's client adds to etcd's empty `SnapshotRequest`. etcd and releases before 0.5 ignore these fields, and
//! gRPC proxies pass them on.

/// The numbers of the fields are far above any that etcd will use.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct SnapshotOptions {
    /// Send this member's data as they are, although they may lack acknowledged writes. This needs no quorum.
    #[prost(bool, tag = "1001")]
    pub own_copy: bool,
    /// Give the first response a header if the snapshot has every acknowledged write. etcd's responses have none.
    #[prost(bool, tag = "1002")]
    pub wants_confirmation: bool,
}
