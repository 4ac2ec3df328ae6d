//! etcd's feature gates.

use kvorum_base::golang;

use super::value_error::ValueError;

/// The feature gates of etcd 3.7. The defaults are etcd's, except that CompactHashCheck is on, because it costs almost
/// nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FeatureGates {
    /// The leader compares the members' compaction hashes.
    pub compact_hash_check: bool,
    /// A renewal of a lease does not wait until all committed entries are applied.
    pub fast_lease_keep_alive: bool,
    /// A member compares its data with the other members' before it serves.
    pub initial_corrupt_check: bool,
    /// The leader regularly writes the remaining time of leases to the log.
    pub lease_checkpoint: bool,
    /// Checkpoints survive a restart. Needs `lease_checkpoint`.
    pub lease_checkpoint_persist: bool,
    /// Revocations of leases are still accepted when a member refuses other requests because it applies too slowly.
    pub priority_request: bool,
    /// The member connects to others from the first usable address in its advertised peer URLs.
    pub set_member_local_addr: bool,
    /// The gRPC health service reports NOT_SERVING during a defragmentation.
    pub stop_grpc_service_on_defrag: bool,
    /// Has no effect: it chooses between two buffers of etcd's backend.
    pub txn_mode_write_with_shared_buffer: bool,
}

struct Gate {
    name: &'static str,
    stage: &'static str,
    default: bool,
    field: fn(&mut FeatureGates) -> &mut bool,
}

const ALPHA: &str = "ALPHA";
const BETA: &str = "BETA";

const fn gate(
    name: &'static str,
    stage: &'static str,
    default: bool,
    field: fn(&mut FeatureGates) -> &mut bool,
) -> Gate {
    Gate { name, stage, default, field }
}

#[rustfmt::skip]
const GATES: &[Gate] = &[
    gate("CompactHashCheck", ALPHA, true, |gates| &mut gates.compact_hash_check),
    gate("FastLeaseKeepAlive", BETA, true, |gates| &mut gates.fast_lease_keep_alive),
    gate("InitialCorruptCheck", ALPHA, false, |gates| &mut gates.initial_corrupt_check),
    gate("LeaseCheckpoint", ALPHA, false, |gates| &mut gates.lease_checkpoint),
    gate("LeaseCheckpointPersist", ALPHA, false, |gates| &mut gates.lease_checkpoint_persist),
    gate("PriorityRequest", ALPHA, false, |gates| &mut gates.priority_request),
    gate("SetMemberLocalAddr", ALPHA, false, |gates| &mut gates.set_member_local_addr),
    gate("StopGRPCServiceOnDefrag", ALPHA, false, |gates| &mut gates.stop_grpc_service_on_defrag),
    gate("TxnModeWriteWithSharedBuffer", BETA, true, |gates| &mut gates.txn_mode_write_with_shared_buffer),
];

/// Names that set all gates of a stage.
const STAGES: &[(&str, &str)] = &[("AllAlpha", ALPHA), ("AllBeta", BETA)];

/// The gates set on the command line, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct GateSettings(Vec<(String, bool)>);

impl GateSettings {
    pub fn is_set(&self, gate: &str) -> bool {
        self.0.iter().any(|(name, _)| name == gate)
    }

    /// Parses `A=true,B=false` and adds it to the earlier settings.
    pub fn add(&mut self, text: &str) -> Result<(), ValueError> {
        let mut parsed = Vec::new();
        for pair in text.split(',').filter(|pair| !pair.is_empty()) {
            let Some((name, value)) = pair.split_once('=') else {
                return Err(ValueError::GateWithoutValue(pair.trim().to_owned()));
            };
            let name = name.trim();
            let value = value.trim();
            let enabled = golang::parse_bool(value).map_err(|error| ValueError::GateValue {
                name: name.to_owned(),
                value: value.to_owned(),
                error: Box::new(error),
            })?;
            parsed.push((name.to_owned(), enabled));
        }
        for (name, _) in &parsed {
            if !GATES.iter().any(|gate| gate.name == name) && !STAGES.iter().any(|(stage, _)| stage == name) {
                return Err(ValueError::UnknownGate(name.clone()));
            }
        }
        self.0.extend(parsed);
        Ok(())
    }

    /// Computes the effective gates. A gate that is set by name overrides `AllAlpha` and `AllBeta`.
    pub fn resolve(&self) -> FeatureGates {
        let given = |name: &str| self.0.iter().rev().find(|(given, _)| given == name).map(|(_, enabled)| *enabled);
        let mut gates = FeatureGates::default();
        for gate in GATES {
            let by_stage = STAGES.iter().find(|(_, stage)| *stage == gate.stage).and_then(|(name, _)| given(name));
            *(gate.field)(&mut gates) = given(gate.name).or(by_stage).unwrap_or(gate.default);
        }
        gates
    }
}

impl FeatureGates {
    /// The gates that differ from their defaults, in the form of `--feature-gates`.
    pub(super) fn changes(mut self) -> String {
        let changed = GATES.iter().filter(|gate| *(gate.field)(&mut self) != gate.default);
        changed.map(|gate| format!("{}={}", gate.name, !gate.default)).collect::<Vec<_>>().join(",")
    }

    /// Every gate with its stage (`ALPHA`, `BETA`) and state, as listed in the metric `etcd_server_feature_enabled`.
    pub fn listed(mut self) -> impl Iterator<Item = (&'static str, &'static str, bool)> {
        let stages = STAGES.iter().map(|&(name, stage)| (name, stage, false));
        stages.chain(GATES.iter().map(move |gate| (gate.name, gate.stage, *(gate.field)(&mut self))))
    }
}
