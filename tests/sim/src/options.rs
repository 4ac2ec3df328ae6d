//! What a seed decides before its run begins: the cluster, its hardware, its clients, and which faults it meets.

use kvorum_base::random::{Random, mix};

use crate::bug::Bug;

/// The parameters of a run. Times are milliseconds.
#[derive(Clone, Debug)]
pub struct Options {
    pub seed: u64,
    pub voters: usize,
    /// Learners that are added as soon as there is a leader.
    pub learners: usize,
    /// These learners are promoted one after the other, as kubeadm does it.
    pub promotes_learners: bool,
    /// False for `--wait-for-founders=false`.
    pub waits_for_founders: bool,
    pub hardware: Hardware,
    pub theme: Theme,
    pub clients: u32,
    pub watchers: u32,
    /// How long new faults begin.
    pub milliseconds: u64,
    /// The longest time between two faults.
    pub fault_interval_max: u64,
    /// The longest time that reading old entries from the log takes, and that a database travels.
    pub log_read_max: u64,
    pub transfer_max: u64,
    /// Calls of an operator's script after the last fault.
    pub scripted_calls: u64,
    /// Time between two checkpoints of a lease, if they are on.
    pub checkpoint_interval: Option<u64>,
    /// Renewals need not wait for apply (feature gate FastLeaseKeepAlive).
    pub fast_lease_keep_alive: bool,
    /// `--strict-reconfig-check`, as far as the leader decides it.
    pub protects_quorum: bool,
    /// The period of automatic compaction, if it is on.
    pub compaction_period: Option<u64>,
    /// Members archive, and the run ends by destroying them all.
    pub archives: bool,
    /// Members are restored, and disks rolled back.
    pub restores: bool,
    /// Members start on empty or damaged disks; see [`Self::with_lost_disks`].
    pub lost_disks: bool,
    /// Members replace themselves, or return from older copies of their disks; see [`Self::with_repairs`].
    pub repairs: bool,
    pub bug: Option<Bug>,
    /// Also keeps the trace as text.
    pub keeps_trace: bool,
}

/// What happens in a run with repairs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// Bad disks are among the faults of the whole run.
    BadDisks,
    OlderCopies,
    OnlyGoodCopy,
    UnpublishedVoter,
    /// An operator runs `kvorumutl recover`.
    LostMajority,
}

/// How fast disks and network are without a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hardware {
    /// A sync, and half of the messages, take less than the clock's step of a millisecond.
    Local,
    Cloud,
    Distant,
    /// Some members have much slower disks than others.
    Uneven,
}

/// The faults of a run. A run with few kinds of faults reaches states that the other kinds would destroy: a crash
/// empties the very queues that a stall has filled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Theme {
    Everything,
    Crashes,
    Network,
    Membership,
    /// Long faults that mostly leave a healthy majority, so that the checks of progress apply.
    Slowness,
}

impl Options {
    pub fn from_seed(seed: u64) -> Self {
        use {Hardware::*, Theme::*};
        let random = &mut Random::new(mix(seed ^ 0x5eed));
        let theme = one_of(random, &Theme::ALL);
        let voters = match theme {
            Network | Slowness => one_of(random, &[2, 3, 3, 3, 3, 3, 4, 5, 5, 7]),
            Everything | Crashes | Membership => one_of(random, &[1, 1, 2, 3, 3, 3, 3, 4, 5, 5, 6, 7]),
        };
        Self {
            seed,
            voters,
            learners: if voters == 1 { one_of(random, &[0, 1, 1, 2]) } else { one_of(random, &[0, 0, 0, 0, 1, 2]) },
            hardware: one_of(random, &[Local, Cloud, Distant, Uneven]),
            theme,
            clients: random.between(2, 6) as u32,
            watchers: 2,
            milliseconds: random.between(8_000, 20_000),
            fault_interval_max: if theme == Slowness {
                random.between(3_000, 9_000)
            } else {
                random.between(300, 3_000)
            },
            checkpoint_interval: random.chance(500).then_some(1_000),
            compaction_period: random.chance(600).then(|| random.between(800, 2_000)),
            fast_lease_keep_alive: random.chance(800),
            log_read_max: one_of(random, &[20, 20, 300, 1_500]),
            transfer_max: one_of(random, &[600, 600, 6_000]),
            scripted_calls: one_of(random, &[0, 0, 0, 3, 6]),
            protects_quorum: random.chance(300),
            waits_for_founders: random.chance(500),
            promotes_learners: false,
            archives: false,
            restores: false,
            lost_disks: false,
            repairs: false,
            bug: None,
            keeps_trace: false,
        }
    }

    /// Lets members lose their disks after the faults. A third of these clusters grow from one member to three.
    pub fn with_lost_disks(self) -> Self {
        let options = Self { lost_disks: true, milliseconds: self.milliseconds / 2, ..self };
        if Random::new(mix(options.seed ^ 0x9404)).chance(333) {
            Self { voters: 1, learners: 2, promotes_learners: true, ..options }
        } else {
            options
        }
    }

    /// Lets members lose their data, and return by themselves. That takes at least two voters.
    pub fn with_repairs(self) -> Self {
        let voters = if self.voters == 1 { 3 } else { self.voters };
        let options = Self { repairs: true, voters, scripted_calls: 0, ..self };
        if options.has_bad_disks() {
            // Two voters survive no bad disk, and only more than three survive a damaged donor beside it.
            let voters = if self.voters < 3 { 5 } else { voters };
            // A founder that does not wait for the others may found its cluster again on an empty disk.
            Self { waits_for_founders: true, voters, ..options }
        } else {
            Self { milliseconds: options.milliseconds / 2, ..options }
        }
    }

    pub fn ending(&self) -> Ending {
        match mix(self.seed ^ 0x4e9a) % 100 {
            _ if mix(self.seed ^ 0x4ec0) % 100 < 15 => Ending::LostMajority,
            0..50 => Ending::BadDisks,
            50..78 => Ending::OlderCopies,
            78..88 => Ending::OnlyGoodCopy,
            _ => Ending::UnpublishedVoter,
        }
    }

    pub(crate) fn has_bad_disks(&self) -> bool {
        self.repairs && self.ending() == Ending::BadDisks
    }

    /// Whether the members have `--auto-repair` from their first start.
    pub(crate) fn repairs_itself(&self) -> bool {
        self.has_bad_disks() && !mix(self.seed ^ 0xa070).is_multiple_of(3)
    }

    /// Whether `--wait-for-founders` is given explicitly, as by `kvorumctl member start`.
    pub(crate) fn awaits_admission(&self) -> bool {
        self.waits_for_founders && mix(self.seed ^ 0xad31).is_multiple_of(2)
    }

    /// Whether all members have `--force-new-cluster` from their first start.
    pub(crate) fn has_leftover_force_flag(&self) -> bool {
        self.is_plain() && mix(self.seed ^ 0xf02c).is_multiple_of(4)
    }

    /// Whether the run has only the ordinary faults, and none of the endings above.
    pub(crate) fn is_plain(&self) -> bool {
        !(self.archives || self.restores || self.lost_disks || self.repairs)
    }

    /// The command that repeats the run.
    pub fn command(&self) -> String {
        let bug = self.bug.map_or_else(String::new, |bug| format!(" --bug {bug:?}"));
        let archive = if self.archives { " --archive" } else { "" };
        let restores = if self.restores { " --restores" } else { "" };
        let lost_disks = if self.lost_disks { " --lost-disks" } else { "" };
        let repairs = if self.repairs { " --repairs" } else { "" };
        format!("cargo xtask simulate --seed {}{bug}{archive}{restores}{lost_disks}{repairs}", self.seed)
    }
}

impl Theme {
    pub const ALL: [Self; 5] = [Self::Everything, Self::Crashes, Self::Network, Self::Membership, Self::Slowness];
}

impl Hardware {
    /// The shortest and the longest time that a message takes.
    pub(crate) fn message_delay(self) -> (u64, u64) {
        match self {
            Self::Local => (0, 1),
            Self::Cloud => (1, 2),
            Self::Distant => (25, 35),
            Self::Uneven => (1, 4),
        }
    }

    /// The shortest and the longest time that a sync takes on a new machine.
    pub(crate) fn sync_delay(self, random: &mut Random) -> (u64, u64) {
        match self {
            Self::Local => (0, 0),
            Self::Cloud => (2, 10),
            Self::Distant => (15, 30),
            Self::Uneven if random.chance(400) => (0, random.between(20, 150)),
            Self::Uneven => (0, 3),
        }
    }
}

pub(crate) fn one_of<T: Copy>(random: &mut Random, choices: &[T]) -> T {
    *random.pick(choices).expect("there is a choice")
}
