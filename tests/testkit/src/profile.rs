//! The disks and networks on which clusters are tested and measured. Their times are added to those of this machine.

use std::time::Duration;

use crate::slow_disk::SyncTime;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Profile {
    /// The value of `--profile`.
    pub name: &'static str,
    pub sync_time: SyncTime,
    /// Between members. Clients are not delayed.
    pub round_trip: Duration,
}

impl Profile {
    pub const LOCAL: Profile = Profile { name: "local", sync_time: SyncTime::NONE, round_trip: Duration::ZERO };

    /// Network volumes, and zones of one region.
    pub const CLOUD: Profile = Profile {
        name: "cloud",
        sync_time: SyncTime::LongTail(Duration::from_millis(5)),
        round_trip: Duration::from_millis(1),
    };

    /// Slow volumes in several regions.
    pub const DISTANT: Profile = Profile {
        name: "distant",
        sync_time: SyncTime::Fixed(Duration::from_millis(20)),
        round_trip: Duration::from_millis(60),
    };

    pub fn named(name: &str) -> Result<Profile, String> {
        let found = [Profile::LOCAL, Profile::CLOUD, Profile::DISTANT].into_iter().find(|profile| profile.name == name);
        found.ok_or_else(|| format!("no profile {name:?}; there are local, cloud and distant"))
    }
}
