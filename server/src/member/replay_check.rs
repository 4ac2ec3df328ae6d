//! Keeps a new member from passing on data that it has built differently from the other members.
//!
//! A leader may send its whole log instead of its database. If etcd or an earlier release has applied those entries,
//! this version need not apply them alike. So a member that has joined without a database compares its keys with a
//! peer's before it publishes its name. Until then it serves no client, and passes nothing to a peer or the archive.
//! The missing name tells a later start that the comparison is still due.

use std::path::Path;
use std::sync::Arc;

use kvorum_base::repeats::RepeatLimit;
use kvorum_peer::Dialer;
use kvorum_store::Member;

use crate::member::core::Core;
use crate::member::corruption::{Comparison, CoreView, compare_with_peers};
use crate::member::data_loss;
use crate::member::repair::Pauses;

const REPLAYED_DIFFERENTLY: &str = "this new member got other data from the leader's log than the other members have. \
    Finish the migration or upgrade of the others, and then run `kvorumctl member replace` for this member";

/// Whether this member has joined by replaying the log, and has not published itself yet. Founders have their names from
/// the start.
pub fn is_unconfirmed(core: &Core) -> bool {
    let is_new = |own: &Member| own.name.is_empty() && own.client_urls.is_empty();
    !core.backend.has_received_database()
        && core.reader.members().members.get(&core.config.member_id).is_none_or(is_new)
}

/// Returns once this member's data are known to be right. If they differ, stops the member and never returns. The
/// member must have caught up with the leader.
pub async fn wait_for_confirmation(core: &Arc<Core>, dialer: &Dialer, member_directory: &Path) {
    let view = CoreView::new(core, dialer, core.config.request_timeout);
    let lines = RepeatLimit::per_minute(1);
    let mut pauses = Pauses::default();
    while is_unconfirmed(core) {
        match compare_with_peers(&view).await {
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
