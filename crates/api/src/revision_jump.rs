//! The log entry of a revision jump.

use bytes::Bytes;
use prost::Message;

use crate::etcdserverpb::{InternalRaftRequest, RevisionJumpRequest};

/// Protobuf's tag for the field `revision_jump`.
const FIELD_TAG: [u8; 3] = [0x8a, 0xea, 0x30];

impl RevisionJumpRequest {
    /// The data of the log entry.
    pub fn into_entry_data(self) -> Bytes {
        InternalRaftRequest { revision_jump: Some(self), ..InternalRaftRequest::default() }.encode_to_vec().into()
    }

    /// Whether [`Self::into_entry_data`] has made `data`.
    pub fn is_in(data: &[u8]) -> bool {
        data.starts_with(&FIELD_TAG)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_entry_of_a_jump_is_taken_for_one() {
        let put = InternalRaftRequest { put: Some(Default::default()), ..InternalRaftRequest::default() };
        assert!(RevisionJumpRequest::is_in(&RevisionJumpRequest::default().into_entry_data()));
        assert!(!RevisionJumpRequest::is_in(&put.encode_to_vec()));
    }
}
