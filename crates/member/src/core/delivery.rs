//! Passes the results of raft and of the state machine on to waiting calls, peers, metrics and the log output. Delivery
//! never waits for a receiver.

use kvorum_api::etcdserverpb::AlarmType;
use kvorum_api::{EtcdError, MemberId};
use kvorum_base::golang::duration_text;
use kvorum_base::ids::to_hex;
use kvorum_base::repeats::{NEVER_OMITTED, RepeatLimit};
use kvorum_node::InvalidMessage;
use kvorum_replica::{Answer, InDoubt, MachineOutput, NotExecuted, RaftOutput, Resignation};

use super::{Core, Waiter};
use crate::core::mailbox::{Mail, Reply};

/// The results of raft and of the state machine. They are collected under the locks, and delivered after their release.
#[derive(Default)]
pub(super) struct Outputs {
    pub raft: RaftOutput<Waiter>,
    pub machine: MachineOutput<Waiter>,
}

impl Core {
    /// Delivers all results to their waiters. A connection thread gets its results in one batch, through its mailbox.
    /// The caller holds no lock.
    pub(super) fn deliver(&self, Outputs { mut raft, machine }: Outputs) {
        // Schedule the compaction before the replies are sent: after its reply, a physical compaction waits for all
        // compactions that are scheduled by then.
        if machine.compaction_scheduled {
            self.backend.schedule_compaction();
        }

        if machine.space_exceeded {
            self.handle_exceeded_quota(&machine.replies);
        }

        // Answer the proposals, both applied and failed.
        let mut mail: Vec<Mail> = Vec::new();
        let refused = self.take_failed_proposals(&mut raft).into_iter();
        let refused = refused.map(|(waiter, error)| Answer { waiter, outcome: Err(error), entry_index: None });
        for Answer { waiter, outcome, entry_index } in machine.replies.into_iter().chain(raft.replies).chain(refused) {
            match waiter {
                Waiter::Slot { worker, slot } => {
                    mail.resize_with(self.mailboxes.len(), Mail::default);
                    mail[worker].replies.push(Reply { slot, outcome, entry_index });
                }
                // Sending fails if the receiver has given up waiting.
                Waiter::Channel(sender) => drop(sender.send((outcome, entry_index))),
                Waiter::Read(_) | Waiter::Reads { .. } | Waiter::Renewals(_) | Waiter::Transfer(_) => {
                    unreachable!("reads, renewals and transfers are no proposals")
                }
                Waiter::Nobody => {}
            }
        }

        self.metrics.lease_expired_total.add(raft.expired_leases as u64);

        // Answer linearizable reads, renewals and leadership transfers.
        for (waiter, confirmed) in raft.reads {
            if confirmed.is_err() {
                self.metrics.read_indexes_failed_total.increment();
            }
            if matches!(confirmed, Err(EtcdError::Timeout)) {
                tracing::warn!(
                    for_why = false,
                    timeout = duration_text(self.config.request_timeout).as_str(),
                    "timed out waiting for read index response (local node might have slow network)"
                );
            }
            match waiter {
                // Sending fails if the receiver has given up waiting.
                Waiter::Read(sender) => drop(sender.send(confirmed)),
                Waiter::Reads { worker, batch } => {
                    mail.resize_with(self.mailboxes.len(), Mail::default);
                    mail[worker].reads.push((batch, confirmed));
                }
                _ => unreachable!("`raft.reads` only contains linearizable reads"),
            }
        }
        for (waiter, renewed) in raft.renewals {
            let Waiter::Renewals(sender) = waiter else { unreachable!("`raft.renewals` only contains renewals") };
            drop(sender.send(renewed));
        }
        for (waiter, moved) in raft.transfers {
            let Waiter::Transfer(sender) = waiter else { unreachable!("`raft.transfers` only contains transfers") };
            sender.send(moved).ok();
        }

        // Wake each connection thread once, for all of its results.
        for (worker, mail) in mail.into_iter().enumerate() {
            if !mail.is_empty() {
                self.mailboxes[worker].put(mail);
            }
        }

        self.record_messages(&raft.refused_messages, &raft.withheld_messages);
        if let Some((successor, reason)) = raft.handed_over {
            let member = self.reader.members().describe(successor);
            match reason {
                Resignation::Stalled(reason) => tracing::warn!(
                    %reason,
                    member,
                    "transferring leadership to another member, because this one is stalled"
                ),
                Resignation::AvoidsLeadership => {
                    tracing::info!(member, "transferring leadership to another member, because of --avoid-leadership");
                }
            }
        }
        if raft.leader_changed {
            self.record_leader_change();
        }
        self.handle_machine_output(&MachineOutput { replies: Vec::new(), ..machine });
    }

    /// Gives each failed proposal the error for its client, and counts those that timed out.
    fn take_failed_proposals(&self, raft: &mut RaftOutput<Waiter>) -> Vec<(Waiter, EtcdError)> {
        let mut failed = Vec::new();
        let mut timeout_error = None;
        for (waiter, reason) in raft.not_executed.drain(..) {
            self.metrics.proposals_failed_total.add(u64::from(reason == NotExecuted::Expired));
            failed.push((waiter, reason.into()));
        }
        for (waiter, reason) in raft.in_doubt.drain(..) {
            self.metrics.proposals_failed_total.add(u64::from(reason == InDoubt::TimedOut));
            let error = match reason {
                InDoubt::TimedOut => *timeout_error.get_or_insert_with(|| self.timeout_error()),
                InDoubt::Stopped => EtcdError::Stopped,
            };
            failed.push((waiter, error));
        }
        failed
    }

    /// Logs the invalid raft messages that this member has refused to accept, or has withheld from sending.
    fn record_messages(&self, refused: &[(MemberId, InvalidMessage)], withheld: &[(MemberId, InvalidMessage)]) {
        static REFUSED: RepeatLimit = RepeatLimit::per_minute(10);
        for (from, reason) in refused {
            REFUSED.report(|repeated| {
                tracing::warn!(
                    member_id = %to_hex(*from),
                    member = self.reader.members().describe(*from),
                    reason = %reason,
                    repeated,
                    "ignored an invalid raft message; if it happens again, check the log of the member that sent it"
                );
            });
        }
        for (to, reason) in withheld {
            tracing::error!(
                member_id = %to_hex(*to),
                reason = %reason,
                "did not send an invalid raft message; this is a bug, please report it"
            );
        }
    }

    /// Passes the effects of applied entries on to other parts of the member.
    fn handle_machine_output(&self, output: &MachineOutput<Waiter>) {
        if output.snapshot_forced {
            self.backend.force_snapshot();
        }
        if !output.granted_ttls.is_empty() || output.revoked_leases > 0 {
            self.metrics.lease_granted_total.add(output.granted_ttls.len() as u64);
            output.granted_ttls.iter().for_each(|ttl| self.metrics.lease_ttl_total.observe(*ttl as f64));
            self.metrics.lease_revoked_total.add(output.revoked_leases);
        }
        if let (true, Some(peers)) = (output.membership_changed, self.peers.get()) {
            peers.membership_changed();
        }

        for alarm in &output.alarms_raised {
            self.quota_alarm.record_raised(alarm, self.config.member_id, self.now());
            if alarm.alarm() == AlarmType::Nospace && alarm.member_id == self.config.member_id.0 {
                tracing::warn!(
                    for_why = false,
                    "quota-size-bytes" = self.quota().bytes(),
                    error = EtcdError::NoSpace.text(),
                    "message exceeded backend quota; raising alarm"
                );
            }
        }
        for (alarms, what) in [(&output.alarms_raised, "raised"), (&output.alarms_lifted, "disarmed")] {
            for alarm in alarms {
                let kind = AlarmType::try_from(alarm.alarm).ok();
                let effect = match kind.filter(|_| what == "raised") {
                    Some(AlarmType::Nospace) => {
                        Some("the cluster refuses puts until space is freed: delete keys and compact")
                    }
                    Some(AlarmType::Corrupt) => {
                        Some("the cluster refuses writes until the alarm is disarmed: members hold different data")
                    }
                    _ => None,
                };
                tracing::warn!(
                    for_why = false,
                    alarm = kind.map_or("UNKNOWN", |kind| kind.as_str_name()),
                    from = %to_hex(alarm.member_id),
                    member = self.reader.members().describe(MemberId(alarm.member_id)),
                    effect,
                    repeated = NEVER_OMITTED,
                    "alarm {what}"
                );
            }
        }
    }

    /// Raises the NOSPACE alarm at once if a client of this member gets the error, so that this client finds the alarm.
    /// Any other entry may be old, and leads only to a check.
    fn handle_exceeded_quota(&self, replies: &[Answer<Waiter>]) {
        let is_for_own_client = replies.iter().any(|answer| matches!(answer.outcome, Err(EtcdError::NoSpace)));
        if is_for_own_client && !self.quota_alarm.is_rechecking() {
            self.propose_own(self.no_space_request(), Waiter::Nobody);
        } else {
            self.quota_alarm.request_recheck();
        }
    }

    /// Sends raft's queued messages and snapshots to the peers. A member that is isolated, because its files were
    /// deleted or moved, drops the messages.
    pub(super) fn send(&self, output: &mut RaftOutput<Waiter>) {
        let Some(peers) = self.peers.get() else { return };
        self.outgoing.flush(|messages| {
            if !self.status.is_isolated() {
                peers.send(messages);
            }
        });
        for message in output.snapshots.drain(..) {
            peers.send_snapshot(message);
        }
    }
}
