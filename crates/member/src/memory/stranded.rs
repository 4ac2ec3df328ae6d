//! Memory that keys or watchers have freed, but that the process still has. The allocator cannot return a page while
//! one key on it lives, and only keys of a similar length fit into its gaps.

use super::budget::Measurement;

/// Follows the stranded memory from one measurement to the next.
#[derive(Default)]
pub struct Stranded {
    bytes: u64,
    last_resident_bytes: u64,
    most_resident_bytes: u64,
}

impl Stranded {
    /// Returns the stranded bytes. Other memory, such as that of a program which embeds the member, can be mistaken for
    /// them, but never more than the store has freed, nor more than it once had.
    pub fn update(&mut self, measured: &Measurement, call_bytes: u64) -> u64 {
        let resident = measured.store.index_bytes + measured.store.value_bytes + measured.stream_bytes;
        let freed = std::mem::replace(&mut self.last_resident_bytes, resident).saturating_sub(resident);
        self.most_resident_bytes = self.most_resident_bytes.max(resident);

        let beyond_resident = measured.anonymous_bytes.saturating_sub(resident);
        self.bytes = (self.bytes + freed).min(beyond_resident).min(self.most_resident_bytes);

        // Clients may be counted too high, so they lower the result only while they are there.
        let counted = measured.fixed_bytes() + measured.store.value_bytes + call_bytes;
        self.bytes.min(measured.anonymous_bytes.saturating_sub(counted))
    }
}
