//! What the task checks when watches resume: that the cluster still has their history, and that older etcd has not
//! dropped a deletion at the revision where they resume.

use crate::connection::Connection;
use crate::response::ResponseHeader;
use crate::streaming::{SourceStream, StreamId};
use crate::watcher::WatchError;
use crate::watcher::history::{Arrival, Evidence, HistoryCheck, readable};
use crate::watcher::versions::keeps_compacted_deletions;

use super::WatchProtocol;

impl WatchProtocol {
    /// Has the history checked for a watch that has moved here from the stream `former`, and was confirmed with
    /// `header`. The first such watch starts the check for all watches of the former stream.
    pub(super) fn check_history(
        &mut self,
        number: u64,
        former: StreamId,
        header: ResponseHeader,
        origin: SourceStream,
        connection: &Connection,
    ) {
        let Some(stream_state) = self.streams.get_mut(&origin.stream) else { return };
        let entry = &self.entries[&number];
        let name = entry.history.name();

        let check = stream_state.history_checks.entry((former, name)).or_insert_with(|| {
            let mut evidence = Evidence::default();
            for other in self.entries.values().filter(|other| other.stream == Some(former)) {
                // A watch that has ended may have followed an earlier history than the others.
                if other.history.name() == name && !other.buffer.is_closed() {
                    evidence.add(&other.history, other.next_revision);
                }
            }
            let arrival = Arrival { header, name: origin.history, key: readable(&entry.request.key) };
            HistoryCheck::start(evidence, arrival, connection)
        });

        if let Some((check, entry)) = check.clone().zip(self.entries.get_mut(&number)) {
            entry.history.wait_for(check, &entry.buffer);
        }
    }

    /// Holds back the events of watches that resume at exactly the compacted `revision`, until the version of their
    /// member is known. They end if that version may omit a deletion at the compacted revision.
    pub(super) fn check_deletions(
        &self,
        numbers: &[u64],
        revision: i64,
        header: ResponseHeader,
        connection: &Connection,
    ) {
        let entries = numbers.iter().filter_map(|number| self.entries.get(number));
        let at_risk = entries.filter(|entry| entry.idle_through_revision < revision);
        let blocked: Vec<_> = at_risk.map(|entry| (entry.buffer.clone(), entry.buffer.block_delivery())).collect();
        if blocked.is_empty() {
            return;
        }

        let asked = connection.clone();
        connection.spawn(async move {
            if !keeps_compacted_deletions(&asked, header.member_id).await {
                for (buffer, _) in &blocked {
                    buffer.abort(Err(WatchError::Compacted { revision, header }));
                }
            }
        });
    }
}
