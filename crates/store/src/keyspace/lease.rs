//! Bucket `lease`: 8-byte big-endian lease id → `leasepb.Lease`.

use kvorum_api::LeaseId;
use kvorum_api::leasepb;
use prost::Message;

use crate::RecordError;

pub fn key(id: LeaseId) -> Box<[u8]> {
    Box::new(id.0.to_be_bytes())
}

pub fn value(id: LeaseId, ttl_seconds: i64, remaining_ttl_seconds: i64) -> Box<[u8]> {
    leasepb::Lease { id: id.0, ttl: ttl_seconds, remaining_ttl: remaining_ttl_seconds }.encode_to_vec().into()
}

pub fn parse(value: &[u8]) -> Result<leasepb::Lease, RecordError> {
    Ok(leasepb::Lease::decode(value)?)
}

#[cfg(test)]
mod tests {
    use kvorum_api::LeaseId;

    #[test]
    fn round_trip() {
        assert_eq!(&*super::key(LeaseId(-2)), &[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xfe]);
        assert_eq!(&*super::value(LeaseId(7), 60, 0), &[8, 7, 16, 60]);
        let lease = super::parse(&super::value(LeaseId(7), 60, 9)).expect("own encoding");
        assert_eq!((lease.id, lease.ttl, lease.remaining_ttl), (7, 60, 9));
        assert!(super::parse(&[0xff]).is_err());
    }
}
