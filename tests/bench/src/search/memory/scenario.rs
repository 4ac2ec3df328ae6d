//! What a seed decides: a cluster, its keys, its [`Conditions`], and what its clients do.

use std::fmt;

use kvorum_base::random::Random;

use super::calls::pick;
use super::conditions::Conditions;
use super::loads::{Keys, Load};

/// The mixes of loads in a scenario. The first fills the store partly, and the last deletes everything.
pub const MIXES_PER_SEED: usize = 5;

pub struct Scenario {
    /// The memory of each member.
    pub limits_mib: Vec<u64>,
    pub keys: Keys,
    pub conditions: Conditions,
    pub mixes: Vec<Mix>,
}

pub enum Mix {
    /// Loads that run at the same time, each with the number of its member.
    Loads { loads: Vec<(Load, usize)>, pauses_follower: bool },
    /// The members are killed, and restarted in the same memory.
    Restart,
    /// So many users of one role log in. That comes last, because authentication would shut out the other clients.
    Users(usize),
}

impl Scenario {
    pub fn draw(seed: u64) -> Self {
        let random = &mut Random::new(seed);
        let mut limits_mib = vec![pick(random, &[256, 256, 256, 512])];
        if random.chance(400) {
            limits_mib.extend([(); 2].map(|()| pick(random, &[256, 512, 1024])));
        }
        let keys = Keys::draw(random);

        // The first filling leaves some room, so that the following writes are not all refused.
        let fill = |percent| Load::Fill { percent, bytes_max: None };
        let mut loads = vec![vec![fill(pick(random, &[10, 50, 85, 95]))]];
        loads
            .extend((2..MIXES_PER_SEED).map(|_| Vec::from_iter((0..random.between(1, 3)).map(|_| Load::draw(random)))));
        loads[MIXES_PER_SEED - 2].push(fill(200));
        loads.push(vec![Load::DeleteAll { watchers: pick(random, &[0, 1, 50]) }, Load::draw(random)]);

        let place = |loads: Vec<Load>| Mix::Loads {
            loads: loads.into_iter().map(|load| (load, random.below(limits_mib.len() as u64) as usize)).collect(),
            pauses_follower: random.chance(300),
        };
        let mut mixes = Vec::from_iter(loads.into_iter().map(place));
        mixes.extend([Mix::Restart, Mix::Users(if random.chance(50) { 50_000 } else { 1_000 })]);
        Self { limits_mib, keys, conditions: Conditions::draw(seed), mixes }
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "members with {:?} MiB, {:?}, {:?}", self.limits_mib, self.keys, self.conditions)
    }
}
