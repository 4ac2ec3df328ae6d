//! A follower checks periodically that the changes it applied reach the archive. The check reveals a leader that does
//! not archive, or that writes to a different location.

use std::sync::atomic::Ordering;

use futures_util::future::join;
use kvorum_api::LogIndex;
use kvorum_store::Position;

use super::attach::{Relation, relation};
use super::context::{Context, Task};
use crate::catalog::read_segment;
use crate::fault::Unreadable;
use crate::listing;
use crate::objects::StoreError;
use crate::point::Point;

pub(super) async fn run(context: &Context) {
    join(check_periodically(context), look_when_wanted(context)).await;
}

/// Looks for a change as soon as the leader should have written it. It is too early to report that it is missing.
async fn look_when_wanted(context: &Context) {
    loop {
        let change = context.tail.summary().last_change;
        context.member.sleep(context.config.interval * 3 / 2).await;

        if context.is_look_wanted.swap(false, Ordering::Relaxed)
            && let Ok(Some(end)) = find_end(context, change).await
        {
            context.record_archived(end);
        }
    }
}

async fn check_periodically(context: &Context) {
    let mut found_index = LogIndex::default();
    loop {
        let change = context.tail.summary().last_change;
        let since = context.now();
        context.member.sleep(context.config.look_interval).await;

        if change.index <= found_index {
            continue;
        }

        let found = find_end(context, change).await;
        context.set_failure(Task::Segments, found.as_ref().err().map(ToString::to_string));

        match found {
            Ok(Some(end)) => {
                found_index = change.index;
                context.record_archived(end);
            }
            Ok(None) | Err(_) => context.record_missed(since),
        }
    }
}

/// Returns the end point of the newest timeline that may be this member's history and that includes `change`.
async fn find_end(context: &Context, change: Position) -> Result<Option<Point>, StoreError> {
    for timeline in listing::timelines(context).await?.into_iter().rev() {
        let listing = &context.list_end(timeline).await?;
        let Some(sequence) = listing.last_sequence() else { continue };
        let Ok(head) = Unreadable::split(read_segment(context, listing, sequence).await)? else { continue };
        let end = head.header.end;
        let is_own = head.header.timeline.cluster_id == context.config.cluster_id
            && relation(context, &head.header) == Relation::MayBeSame;
        if is_own && end.index >= change.index && end.term >= change.term {
            return Ok(Some(end));
        }
    }
    Ok(None)
}
