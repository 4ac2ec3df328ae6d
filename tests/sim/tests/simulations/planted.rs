//! Random seeds must find every planted bug, and name the guarantee that it breaks; `--nocapture` shows how many seeds
//! it took. A simulator that misses planted bugs proves nothing when it finds no others.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};

use kvorum_sim::options::Theme;
use kvorum_sim::{Bug, Options, run};

/// Seeds after which a bug counts as not found. If one seed of a hundred finds it, the chance of that is below 10^-13.
const SEEDS_MAX: u64 = 3_000;

/// If `themes` names the kind of faults that the bug needs, seeds with other faults are skipped, which saves time.
fn find(bug: Bug, guarantee: &str, themes: &[Theme]) {
    let first = RandomState::new().hash_one(0) / 2;
    // A run ends at its first violation, and a bug may break several guarantees.
    let mut others = BTreeSet::new();
    let restores = matches!(
        bug,
        Bug::HistoryNotTold | Bug::HistoryNotStored | Bug::CompactFramesLookLikeEtcd | Bug::RestoreKeepsRevisions
    );
    let all = (first..).map(|seed| Options { bug: Some(bug), restores, ..Options::from_seed(seed) });
    let loses_disks = matches!(
        bug,
        Bug::SilenceCountsAsEmpty
            | Bug::RejectionCountsAsEmpty
            | Bug::ClusterForgotten
            | Bug::CallersIgnored
            | Bug::LogOpenedBeforeVerdict
    );
    let all = all.map(|options| if loses_disks { options.with_lost_disks() } else { options });
    let all = all.map(|options| if bug.needs_repairs() { options.with_repairs() } else { options });
    let all = all.filter(|options| bug != Bug::CompactFramesLookLikeEtcd || options.leaves_member_out_of_restore());
    for (tried, options) in (1..=SEEDS_MAX).zip(all.filter(|one| themes.is_empty() || themes.contains(&one.theme))) {
        match run(&options).violation {
            Some(violation) if violation.guarantee == guarantee => {
                println!("found after {tried} seeds: {}", options.command());
                return;
            }
            other => others.extend(other.map(|violation| violation.guarantee)),
        }
    }
    panic!("{bug:?} broke {guarantee:?} in none of {SEEDS_MAX} seeds from {first}; it broke {others:?}");
}

macro_rules! planted {
    ($($name:ident => $bug:ident, $guarantee:literal $(, $theme:ident)?;)*) => {
        $(#[test]
        #[ignore = "long: it tries random seeds until one finds the bug"]
        fn $name() {
            find(Bug::$bug, $guarantee, &[$(Theme::$theme)?]);
        })*

        #[test]
        fn every_bug_has_a_test() {
            assert_eq!([$(Bug::$bug),*], Bug::ALL);
        }
    };
}

planted! {
    a_vote_that_is_not_persisted => VoteNotPersisted, "terms are durable";
    an_acknowledgement_before_the_sync => AckBeforeSync, "acknowledged entries are durable";
    a_leader_that_counts_itself_too_early => LeaderCountsItself, "committed entries are durable";
    a_skipped_entry => SkippedEntry, "same state";
    an_entry_applied_twice_after_a_restart => DuplicateApply, "same state", Crashes;
    a_read_without_a_quorum => ReadWithoutQuorum, "linearizable";
    a_stale_leader_that_serves_reads => StaleLeaderReads, "linearizable";
    a_snapshot_without_its_configuration => SnapshotWithoutConfState, "same state", Membership;
    a_snapshot_that_is_too_old => SnapshotTooOld, "no panic";
    a_forgotten_tail => ForgottenTail, "committed entries are kept", Crashes;
    lease_timers_that_run_ahead => LeaseClockAhead, "lease not early";
    a_follower_that_answers_renewals => RenewalByFollower, "lease not early";
    a_proposal_sent_twice => ProposalSentTwice, "writes are applied at most once";
    a_proposal_that_outlives_its_term => ProposalOutlivesTerm, "writes are applied at most once";
    a_repetition_without_its_ticket => RepetitionWithoutTicket, "writes are applied at most once";
    a_repetition_that_is_not_marked => RepetitionNotMarked, "writes are applied at most once";
    a_floor_that_is_renewed_in_doubt => FloorRenewedInDoubt, "writes are applied at most once";
    a_refusal_that_ends_a_doubt => RefusalEndsDoubt, "not executed is true";
    a_watch_that_resumes_late => WatchResumesLate, "watch reliable";
    a_watch_that_repeats => WatchRepeats, "watch unique and ordered";
    votes_of_members_that_are_gone => GoneMembersVote, "a majority elects", Crashes;
    appends_joined_without_comparing_positions => AppendsJoinedBlindly, "messages are well formed", Network;
    an_apply_that_outruns_the_log => ApplyOutrunsLog, "applied entries are durable";
    a_read_answered_before_its_entry_is_applied => ReadBeforeApply, "linearizable";
    a_delayed_configuration_change => ConfChangeDelayed, "no panic", Membership;
    replies_that_wait_for_an_idle_log => RepliesWaitForIdleLog, "replies leave after their round";
    a_renewal_that_needs_a_fast_read => RenewalNeedsRecentRead, "renewed leases are kept", Slowness;
    a_stalled_leader_that_stays => StalledLeaderStays, "stalled leaders hand over", Slowness;
    a_repeated_post => PostRepeated, "writes are applied at most once";
    a_late_removal_that_blocks_writes => LeavesOnIgnoredRemoval, "members serve requests", Membership;
    a_repeated_read_context => ReadContextRepeated, "read contexts are unique";
    a_read_confirmed_by_old_heartbeats => HeartbeatContextReused, "reads are confirmed after they begin";
    a_deferred_proposal_answered_by_the_host => HostAnswersDeferred, "not executed is true";
    a_timeout_called_not_executed => InDoubtCalledNotExecuted, "not executed is true";
    a_waiter_that_never_expires => WaitersNeverExpire, "waiters are answered";
    a_compactor_that_waits_for_ever => CompactorWaitsForEver, "automatic compaction continues", Network;
    a_removal_notice_for_another_member => AnyRemovalNoticeBelieved, "only removed members stop", Membership;
    a_forgotten_membership_change => CommitIndexWrittenLazily, "membership changes are durable", Membership;
    a_sole_voter_that_leads_too_early => LeadsBeforeTermIsDurable, "terms are durable", Crashes;
    lease_timers_of_an_earlier_term => OldTimersRevoke, "renewed leases are kept", Slowness;
    a_renewal_that_spins => RenewalSpins, "retries pause";
    leases_that_never_expire => RevocationsLost, "abandoned leases end";
    a_restart_without_a_comparison_of_logs => LogsNotCompared, "committed entries are kept", Crashes;
    a_leftover_force_flag_that_is_obeyed => ForceFlagForgotten, "a leftover flag splits nothing", Crashes;
    a_lone_member_that_accepts_posts => LoneMemberAcceptsPosts, "strays change nothing";
    a_stray_caller_that_is_believed => StrayCallerBelieved, "sound members serve";
    a_history_that_is_not_told => HistoryNotTold, "strangers neither vote nor serve";
    a_history_that_is_not_stored => HistoryNotStored, "strangers neither vote nor serve";
    compact_frames_that_look_like_etcds => CompactFramesLookLikeEtcd, "a missed restore is remembered";
    a_restore_that_keeps_the_revisions => RestoreKeepsRevisions, "a revision means one thing";
    silence_that_counts_as_an_empty_disk => SilenceCountsAsEmpty, "silence is no evidence";
    a_rejection_that_counts_as_an_empty_disk => RejectionCountsAsEmpty, "silence is no evidence";
    a_lone_founder_that_forgets_its_cluster => ClusterForgotten, "silence is no evidence";
    a_lone_founder_that_ignores_its_cluster => CallersIgnored, "strangers neither vote nor serve";
    a_refused_start_that_cuts_off_the_log => LogOpenedBeforeVerdict, "a refused start changes nothing";
    a_repair_that_reuses_the_old_id => OldIdReused, "votes are remembered";
    a_repair_that_moves_its_files_too_early => FilesMovedBeforeRemoval, "files stay until the removal";
    a_donor_that_does_not_verify => DonorDoesNotVerify, "same state";
    a_repeated_request_that_removes_a_second_member => RemovalNamesPeerUrl, "a repair removes only its old id";
    a_repair_that_gives_up_the_only_good_copy => NewerDataGivenUp, "the only good copy stays";
    a_newest_copy_that_is_chosen_while_a_voter_is_silent => SilentVoterIgnored, "the newest copy is chosen";
    older_copies_that_elect_one_of_their_own => OlderCopiesVoteFreely, "committed entries are kept";
    an_empty_voter_that_believes_a_lagging_one => LaggingWitnessBelieved, "no write depends on a lost disk";
    a_recovery_beside_members_that_reject_it => RejectionCountsAsSilence, "only silent members are given up";
    a_recovery_that_trusts_uncommitted_revisions => UncommittedRevisionsTrusted, "a revision means one thing";
    later_writes_that_give_way_to_a_recovery => SplitBrainGivesWay, "later writes stay";
}
