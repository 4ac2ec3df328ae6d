//! Keeps a new member from serving data that it has built differently from the other members.
//!
//! A leader that runs etcd or an earlier release may send its whole log instead of its database, and this version need
//! not apply those entries as that program did. So a member that has joined compares its keys with a peer's before it
//! publishes its name. It serves clients, and asks for a promotion, only after that. A start that finds the name
//! missing in the member list repeats the comparison.

use std::path::Path;
use std::sync::Arc;

use kvorum_base::repeats::RepeatLimit;
use kvorum_peer::Dialer;
use kvorum_store::Member;

use crate::member::core::Core;
use crate::member::corruption::{Comparison, CoreView, compare_with_peers};
use crate::member::data_loss;
use crate::member::repair::{Pauses, ask_others};

const REPLAYED_DIFFERENTLY: &str = "this new member got other data from the leader's log than the other members have. \
    Finish the migration or upgrade of the others, and then run `kvorumctl member replace` for this member";

/// Whether this member has joined the cluster, and has never published its name. Founders have theirs from the start.
pub fn is_new(core: &Core) -> bool {
    core.reader.members().members.get(&core.config.member_id).is_none_or(|own| own.name.is_empty())
}

/// Returns once this member's data are known to be right. If they differ, stops the member and never returns. The
/// member must have caught up with the leader.
pub async fn wait_for_confirmation(core: &Arc<Core>, dialer: &Dialer, member_directory: &Path) {
    let view = CoreView::new(core, dialer, core.config.request_timeout);
    let lines = RepeatLimit::per_minute(1);
    let mut pauses = Pauses::default();
    while !core.backend.has_received_database() {
        let (cluster, survey) = ask_others(core, dialer).await;
        let others = || cluster.members.iter().filter(|member| member.id != core.config.member_id);
        let is_silent = |member: &Member| survey.witness(cluster.cluster_id, member).is_none();
        // A leader of this version sends its log only if a replay gives the same data.
        if !others().any(is_silent) && survey.are_all_kvorum(cluster.cluster_id) {
            return;
        }

        // Another new member may have replayed the log in the same wrong way.
        let left_out = others().filter(|member| is_silent(member) || member.name.is_empty());
        match compare_with_peers(&view, &left_out.map(|member| member.id).collect()).await {
            Comparison::Equal => return,
            Comparison::Different => {
                data_loss::refuse_later_starts(member_directory, REPLAYED_DIFFERENTLY);
                core.fail(REPLAYED_DIFFERENTLY.to_owned());
                return std::future::pending().await;
            }
            Comparison::Unknown => {
                lines.report(|_| tracing::info!("this new member serves once another one has confirmed its data"));
                pauses.sleep().await;
            }
        }
    }
}
