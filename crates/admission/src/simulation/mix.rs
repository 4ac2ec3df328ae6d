//! What a seed decides: the member, its machine, and the floods of its clients.

use std::time::Duration;

use kvorum_base::random::Random;

use crate::plan::MemoryPlan;

pub(super) const MIB: u64 = 1 << 20;

#[derive(Clone, Debug)]
pub(super) struct Mix {
    pub(super) plan: MemoryPlan,
    pub(super) threads: usize,
    /// The memory of another voter. If there is one, three members take the same writes.
    pub(super) voter: Option<MemoryPlan>,
    pub(super) index_bytes: u64,
    pub(super) has_tmpfs: bool,
    pub(super) machine: Machine,
    pub(super) floods: Vec<Flood>,
}

#[derive(Clone, Debug)]
pub(super) struct Machine {
    /// What the process takes without keys and clients.
    pub(super) program_bytes: u64,
    /// How much of the freed memory the allocator returns when it is asked to.
    pub(super) returned_percent: u64,
    /// By how much each measurement is late, because its thread waits for a CPU or a lock.
    pub(super) measuring_delay: Duration,
    pub(super) network_bytes_per_second: u64,
    pub(super) disk_bytes_per_second: u64,
    /// One sync, and the round trip to a majority.
    pub(super) sync_time: Duration,
    /// For how long the disk stalls when the floods begin.
    pub(super) disk_stall: Duration,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Flood {
    pub(super) call: Call,
    pub(super) connections: usize,
    /// The concurrent calls of each connection.
    pub(super) streams: usize,
    /// How often each stream calls.
    pub(super) rounds: usize,
    pub(super) round_trip: Duration,
    /// Whether its clients stop in the middle of each large request or reply.
    pub(super) is_stalled: bool,
    pub(super) delay: Duration,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Call {
    /// A write, of which each byte takes `growth` bytes in the index.
    Put {
        bytes: usize,
        growth: u64,
    },
    /// A write that goes on after its connection has ended, and needs no room in the log, as a forwarded call does.
    Forwarded {
        bytes: usize,
    },
    Get {
        bytes: usize,
    },
    List {
        bytes: usize,
    },
    /// Past events for a watcher. Each piece has a grant only until it is written to the connection.
    Events {
        bytes: usize,
    },
    Sort {
        bytes: usize,
    },
    /// A call that keeps its request of `bytes` in memory for 5 s, while the server counts only 16 KiB for it.
    Miscounted {
        bytes: usize,
    },
    /// Watchers that stay until their connection ends.
    Watch {
        bytes: usize,
    },
}

impl Call {
    fn draw(random: &mut Random) -> Self {
        let bytes = pick(random, &[900, 5_000, 30_000, 60_000, 300_000, 1_400_000]);
        match random.below(10) {
            0..3 => Self::Put { bytes, growth: 0 },
            3 => Self::Put { bytes: bytes.max(60_000), growth: pick(random, &[1, 4]) },
            4 => Self::Forwarded { bytes: bytes.min(60_000) },
            5 | 6 => Self::Get { bytes },
            7 if bytes == 900 => Self::Events { bytes: pick(random, &[200_000, 1_000_000]) },
            7 => Self::List { bytes: pick(random, &[200_000, 1_000_000]) },
            8 => Self::Sort { bytes: pick(random, &[1, 10, 60]) * MIB as usize },
            _ => Self::Watch { bytes: pick(random, &[400, 200_000, 10_000_000]) },
        }
    }
}

impl Flood {
    fn draw(random: &mut Random) -> Self {
        let call = Call::draw(random);
        let shapes = [
            (1, 1),
            (1, 300),
            (10, 30),
            (10, 30),
            (100, 3),
            (300, 1),
            (300, 1),
            (30, 100),
            (1, 3_000),
            (1_000, 2),
            (6_000, 1),
        ];
        let (connections, streams) = pick(random, &shapes);
        Self {
            call,
            connections,
            streams,
            rounds: if connections * streams > 300 { 1 } else { pick(random, &[1, 1, 5]) },
            round_trip: Duration::from_millis(pick(random, &[0, 0, 1, 20, 100, 300])),
            is_stalled: random.chance(300),
            delay: Duration::from_millis(pick(random, &[0, 0, 50, 1_000])),
        }
    }

    /// Whether a member with room for ordinary clients must serve this flood without an error.
    fn is_ordinary(&self) -> bool {
        let waits = matches!(self.call, Call::Put { growth: 0, .. } | Call::Get { .. } | Call::List { .. });
        waits && !self.is_stalled && self.connections * self.streams <= 300
    }
}

impl Mix {
    pub(super) fn draw(seed: u64) -> Self {
        let random = &mut Random::new(seed);
        let plan = MemoryPlan { limit: pick(random, &[256, 256, 256, 512, 2_048]) * MIB };
        let voter = random.chance(300).then(|| MemoryPlan { limit: pick(random, &[256, 512, 8_192]) * MIB });
        let index_max = plan.index_max(0).min(voter.map_or(u64::MAX, |voter| voter.index_max(0)));
        let has_tmpfs = random.chance(100);
        let index_percent = if has_tmpfs { 10 } else { pick(random, &[0, 50, 85, 99]) };

        let machine = Machine {
            program_bytes: random.between(15, 25) * MIB,
            returned_percent: random.between(50, 100),
            measuring_delay: Duration::from_millis(pick(random, &[0, 0, 5, 50])),
            network_bytes_per_second: pick(random, &[125, 1_000, 2_000]) * MIB,
            disk_bytes_per_second: pick(random, &[100, 400]) * MIB,
            sync_time: Duration::from_millis(pick(random, &[1, 5, 80])),
            disk_stall: Duration::from_secs(pick(random, &[0, 0, 0, 3])),
        };
        Self {
            plan,
            threads: pick(random, &[1, 2, 2, 4, 16, 128]),
            voter,
            index_bytes: index_max / 100 * index_percent,
            has_tmpfs,
            machine,
            floods: (0..random.between(1, 3)).map(|_| Flood::draw(random)).collect(),
        }
    }

    /// An empty member with 256 MiB on a good machine, under one flood of nearby clients.
    pub(super) fn plain(call: Call, connections: usize, streams: usize) -> Self {
        let machine = Machine {
            program_bytes: 20 * MIB,
            returned_percent: 100,
            measuring_delay: Duration::ZERO,
            network_bytes_per_second: 2_000 * MIB,
            disk_bytes_per_second: 100 * MIB,
            sync_time: Duration::from_millis(1),
            disk_stall: Duration::ZERO,
        };
        let (round_trip, delay) = (Duration::from_millis(1), Duration::ZERO);
        let floods = vec![Flood { call, connections, streams, rounds: 1, round_trip, is_stalled: false, delay }];
        let plan = MemoryPlan { limit: 256 * MIB };
        Self { plan, threads: 2, voter: None, index_bytes: 0, has_tmpfs: false, machine, floods }
    }

    pub(super) fn with(mut self, change: impl FnOnce(&mut Self)) -> Self {
        change(&mut self);
        self
    }

    /// Whether no connection may be closed: waits and rejections are enough for a few clients that keep reading, and
    /// for any number with one watcher each.
    pub(super) fn is_orderly(&self) -> bool {
        let is_orderly = |flood: &Flood| match flood.call {
            Call::Watch { bytes } if bytes < 1_000 => true,
            Call::Put { growth: 1.., .. } | Call::Sort { .. } | Call::Miscounted { .. } => false,
            _ => flood.connections <= 10 && !flood.is_stalled,
        };
        let is_measured = self.machine.measuring_delay.is_zero() && !self.has_tmpfs;
        let is_tame =
            self.is_ordinary() || (is_measured && self.floods.len() == 1 && self.floods.iter().all(is_orderly));
        is_tame && self.threads <= self.plan.threads_max()
    }

    /// Whether the time of writes in the log depends only on their number and size.
    pub(super) fn has_steady_log(&self) -> bool {
        let grows = |flood: &Flood| matches!(flood.call, Call::Put { growth: 1.., .. });
        self.machine.disk_stall.is_zero() && !self.floods.iter().any(grows)
    }

    /// Whether no call may fail.
    pub(super) fn is_ordinary(&self) -> bool {
        let has_room = self.index_bytes <= self.plan.index_max(0) / 2 && !self.has_tmpfs;
        has_room && self.floods.len() == 1 && self.floods.iter().all(Flood::is_ordinary)
    }
}

fn pick<T: Copy>(random: &mut Random, choices: &[T]) -> T {
    *random.pick(choices).expect("there are choices")
}
