//! Reports a split brain: a former member has forced a new cluster, and this member has writes of clients which that
//! cluster lacks. Only an operator can choose between the two, so this member keeps running.

use kvorum_api::Fork;
use kvorum_base::repeats::RepeatLimit;

use crate::core::Core;

/// Called for each notice of the other cluster that this member is removed.
pub fn report(core: &Core, fork: Fork) {
    static LINES: RepeatLimit = RepeatLimit::per_minute(1);
    LINES.report(|_| {
        let last_write = core.raft().consensus().last_write();
        tracing::error!(
            other_history = %fork.history,
            last_write_index = last_write.index.0,
            hint = "keep a copy of the data directories of both sides. Then stop the members of the side whose writes \
                you give up, and move their data away",
            "split brain: other members went on after `kvorumutl recover` or --force-new-cluster, and lack committed \
             log entries that this member has; ignoring its removal by them"
        );
    });
}
