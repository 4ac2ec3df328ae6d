//! etcd's discovery service (v3): how the members of a new cluster find each other through another cluster. The keys
//! are the same as etcd's, so that members of both programs can register under one token.
//!
//! Under `/_etcd/registry/TOKEN`, an operator puts the number of members at `_config/size`. Each member puts its name
//! and peer URLs at `members/ID`, and waits until enough members have registered. Nothing here sends a request.

use kvorum_api::MemberId;
use kvorum_base::ids::to_hex;
use kvorum_base::urls::Url;

const PREFIX: &str = "/_etcd/registry";

/// The largest cluster size that a discovery service may specify. Without a limit, a wrong size would make a member
/// wait forever and keep every registration in memory.
pub const SIZE_MAX: usize = 64;

/// The most registrations that a member reads from the discovery service, including those that it ignores.
pub const ENTRIES_MAX: usize = 2 * SIZE_MAX;

/// The size limit for one member's registration. A real name with its URLs is far shorter.
pub const ENTRY_BYTES_MAX: usize = 16 * 1024;

/// Why a member cannot join. `Display` is etcd's text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RegistryError {
    #[error("discovery: invalid peer URL")]
    InvalidUrl,
    #[error("discovery: size key is bad")]
    BadSize,
    #[error("discovery: size key not found")]
    NoSize,
    #[error("discovery: cluster is full")]
    Full,
}

/// The keys in the discovery service that belong to one discovery token.
#[derive(Clone, Debug)]
pub struct Keys {
    pub size: String,
    /// The prefix of all members' keys.
    pub members: String,
}

impl Keys {
    pub fn new(token: &str) -> Keys {
        let cluster = clean(&format!("{PREFIX}/{token}"));
        let cluster = cluster.trim_end_matches('/');
        Keys { size: format!("{cluster}/_config/size"), members: format!("{cluster}/members") }
    }

    pub fn member(&self, id: MemberId) -> String {
        format!("{}/{}", self.members, to_hex(id))
    }
}

/// Resolves `.`, `..` and empty parts of an absolute path, as etcd does with a token.
fn clean(path: &str) -> String {
    let mut parts = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    format!("/{}", parts.join("/"))
}

/// Reads the value of [`Keys::size`].
pub fn read_size(value: Option<&[u8]>) -> Result<usize, RegistryError> {
    let text = std::str::from_utf8(value.ok_or(RegistryError::NoSize)?).map_err(|_| RegistryError::BadSize)?;
    text.parse().ok().filter(|size| (1..=SIZE_MAX).contains(size)).ok_or(RegistryError::BadSize)
}

/// The members that have registered, in the order in which they did.
#[derive(Clone, Debug, Default)]
pub struct Registered(Vec<Entry>);

#[derive(Clone, Debug)]
struct Entry {
    key: String,
    /// The member's `name=URL` pairs, separated by commas.
    member: String,
    create_revision: i64,
}

impl Registered {
    /// Adds a member's registration. An error gives the reason why the registration is ignored.
    pub fn add(&mut self, key: &str, member: &str, create_revision: i64) -> Result<(), &'static str> {
        if !member.contains('=') || member.len() > ENTRY_BYTES_MAX {
            return Err("invalid peer info returned from discovery service");
        }
        if self.0.iter().any(|entry| entry.key == key) {
            return Err("found duplicate peer from discovery service");
        }

        // Keep the entries sorted by creation: watch events arrive in that order, but the entries of the first read do
        // not.
        let place = self.0.partition_point(|entry| entry.create_revision <= create_revision);
        self.0.insert(place, Entry { key: key.to_owned(), member: member.to_owned(), create_revision });
        // If more members register than the cluster has room for, the first ones win.
        self.0.truncate(SIZE_MAX);
        Ok(())
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Checks that the member with `own_key` is among the first `size` registrations, or that there is still room for
    /// it.
    pub fn check_room(&self, size: usize, own_key: &str) -> Result<(), RegistryError> {
        let has_room = self.len() < size || self.0[..size].iter().any(|entry| entry.key == own_key);
        if has_room { Ok(()) } else { Err(RegistryError::Full) }
    }

    /// The members of the new cluster, in the form of `--initial-cluster`.
    pub fn initial_cluster(&self, size: usize) -> Result<String, RegistryError> {
        let members: Vec<&str> = self.0.iter().take(size).map(|entry| entry.member.as_str()).collect();
        let members = members.join(",");
        let url = |pair: &str| pair.split_once('=').is_some_and(|(_, url)| Url::parse(url).is_ok());
        if members.split(',').all(url) { Ok(members) } else { Err(RegistryError::InvalidUrl) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_those_of_etcd() {
        let keys = Keys::new("a6b3");
        assert_eq!(keys.size, "/_etcd/registry/a6b3/_config/size");
        assert_eq!(keys.member(MemberId(0x1f)), "/_etcd/registry/a6b3/members/1f");
        for (token, members) in [
            ("a/b", "/_etcd/registry/a/b/members"),
            ("/a//./b/", "/_etcd/registry/a/b/members"),
            ("../x", "/_etcd/x/members"),
            ("../../..", "/members"),
        ] {
            assert_eq!(Keys::new(token).members, members, "{token}");
        }
    }

    #[test]
    fn the_size_is_a_small_positive_number() {
        assert_eq!([read_size(Some(b"3")), read_size(Some(b"64"))], [Ok(3), Ok(64)]);
        assert_eq!(read_size(None), Err(RegistryError::NoSize));
        for bad in ["", "0", "-1", "x", "65", "99999999999999999999999"] {
            assert_eq!(read_size(Some(bad.as_bytes())), Err(RegistryError::BadSize), "{bad}");
        }
    }

    #[test]
    fn the_first_members_to_register_form_the_cluster() {
        let mut registered = Registered::default();
        for (key, member, revision) in [("c", "c=http://c:1", 9), ("a", "a=http://a:1", 5), ("b", "b=http://b:1", 7)] {
            registered.check_room(3, key).expect("there is room");
            registered.add(key, member, revision).expect("a good entry");
        }
        assert_eq!(registered.add("a", "x=http://x:1", 1), Err("found duplicate peer from discovery service"));
        assert_eq!(registered.add("d", "none", 1), Err("invalid peer info returned from discovery service"));
        assert_eq!(registered.initial_cluster(2).as_deref(), Ok("a=http://a:1,b=http://b:1"));
        assert_eq!(registered.check_room(3, "d"), Err(RegistryError::Full));
        assert_eq!(registered.check_room(2, "c"), Err(RegistryError::Full));
        assert_eq!(registered.check_room(2, "b"), Ok(()));
        assert_eq!(registered.check_room(4, "d"), Ok(()));
        registered.add("e", "e=nonsense", 6).expect("it has the form");
        assert_eq!(registered.initial_cluster(4), Err(RegistryError::InvalidUrl));
    }

    #[test]
    fn entries_are_limited_in_size_and_number() {
        let mut registered = Registered::default();
        assert!(registered.add("long", &"=".repeat(16 * 1024 + 1), 0).is_err());
        for number in 1..=65 {
            registered.add(&number.to_string(), &"=".repeat(16 * 1024), 0).expect("a good entry");
            assert_eq!(registered.len(), number.min(64));
        }
    }
}
