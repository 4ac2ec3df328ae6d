//! Bugs that tests plant to show that the harness detects them. They act between clients, members and disks, so the
//! server under test needs no switch for them.

/// A planted bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlantedBug {
    /// Members answer linearizable reads from local data: clients request serializable reads instead.
    UnconfirmedReads,
    /// A write with an unknown outcome is sent again, as if a member had proposed it twice.
    RepeatedWrites,
    /// Renewals are not sent, but recorded as successful.
    ForgedRenewals,
    /// Renewals of steady clients wait until their lease has ended.
    StuckRenewals,
    /// A write with an unknown outcome is reported as not executed.
    FalseRefusals,
    /// A watch that resumes on another member starts one revision late.
    LateWatches,
    /// Syncs of the log do nothing: members acknowledge writes that are not durable.
    UnsyncedLog,
}

impl PlantedBug {
    pub const ALL: [PlantedBug; 7] = [
        PlantedBug::UnconfirmedReads,
        PlantedBug::RepeatedWrites,
        PlantedBug::ForgedRenewals,
        PlantedBug::StuckRenewals,
        PlantedBug::FalseRefusals,
        PlantedBug::LateWatches,
        PlantedBug::UnsyncedLog,
    ];
}
