//! All that a machine stores. Its database is no file of the simulated disk, so faults must move both together.

use std::sync::Arc;

use kvorum_disk::file::SimulatedFileSystem;
use kvorum_store::memory::MemoryBackend;

use super::machine::Machine;

/// A volume that no machine uses. The default is empty.
#[derive(Default)]
pub struct Volume {
    disk: SimulatedFileSystem,
    backend: Arc<MemoryBackend>,
    has_received_mark: bool,
}

impl Machine {
    /// A snapshot of the machine's volume. `seed` chooses which of the unsynced writes it has.
    pub(super) fn copy_volume(&self, seed: u64) -> Volume {
        let backend = Arc::new(self.backend.snapshot());
        Volume { disk: self.disk.crash(seed), backend, has_received_mark: self.has_received_mark }
    }

    /// Gives the machine another volume, and returns the one that it had.
    pub(super) fn mount(&mut self, volume: Volume) -> Volume {
        Volume {
            disk: std::mem::replace(&mut self.disk, volume.disk),
            backend: std::mem::replace(&mut self.backend, volume.backend),
            has_received_mark: std::mem::replace(&mut self.has_received_mark, volume.has_received_mark),
        }
    }
}
