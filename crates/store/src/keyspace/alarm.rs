//! Bucket `alarm`: the key is an `AlarmMember` message, the value is empty.

use kvorum_api::etcdserverpb::AlarmMember;
use prost::Message;

use crate::RecordError;

pub fn key(member: &AlarmMember) -> Box<[u8]> {
    member.encode_to_vec().into()
}

pub fn parse(key: &[u8]) -> Result<AlarmMember, RecordError> {
    Ok(AlarmMember::decode(key)?)
}

#[cfg(test)]
mod tests {
    use kvorum_api::etcdserverpb::AlarmMember;

    #[test]
    fn round_trip() {
        let member = AlarmMember { member_id: 300, alarm: 1 };
        assert_eq!(&*super::key(&member), &[8, 0xac, 2, 16, 1]);
        assert_eq!(super::parse(&super::key(&member)).ok(), Some(member));
    }
}
