//! The planted bugs that scenarios detect, each with its scenario.

/// A planted bug that a scenario detects.
pub struct Detection {
    pub bug: &'static str,
    pub scenario: &'static str,
    /// A part of the message of the check that must fail.
    pub message: &'static str,
}

pub const FOUND_BY_SCENARIO: &[Detection] = &[
    Detection {
        bug: "watch-skips-merges",
        scenario: "feeds::copies_of_all_types_follow_offline_and_across_a_state_sync",
        message: "the copy differs",
    },
    Detection {
        bug: "takeover-without-poll",
        scenario: "failover::cut_link_deposes_no_leader_of_a_busy_group",
        message: "has caused an election",
    },
    Detection {
        bug: "unreachable-leader-stays",
        scenario: "gray_failures::unreachable_node_loses_its_groups",
        message: "availability: ",
    },
    Detection {
        bug: "leadership-returns-unchecked",
        scenario: "gray_failures::node_that_cannot_connect_gets_no_group_back",
        message: "availability: ",
    },
    Detection {
        bug: "late-heartbeat-dropped",
        scenario: "slow_quorums::every_quorum_works_under_two_random_faults",
        message: "has a quorum, but",
    },
    Detection {
        bug: "reads-share-one-window",
        scenario: "slow_quorums::every_quorum_works_under_two_random_faults",
        message: "a stale read waits",
    },
    Detection {
        bug: "fitness-ignores-groups",
        scenario: "slow_quorums::group_on_the_small_side_of_a_partition_has_no_election",
        message: "needless elections",
    },
    Detection {
        bug: "link-returns-untested",
        scenario: "slow_quorums::messages_go_around_a_black_hole",
        message: "availability: ",
    },
    Detection {
        bug: "copy-replaces-original",
        scenario: "copies::random_copies_leave_the_original_alone",
        message: "a copy has joined",
    },
    Detection {
        bug: "archive-ignores-lineage",
        scenario: "copies::random_rollbacks_of_all_disks_never_mix_two_pasts",
        message: "the archive has one past",
    },
    Detection {
        bug: "admission-ignores-cost",
        scenario: "overload::goodput_stays_and_another_namespace_is_served",
        message: "goodput: ",
    },
    Detection {
        bug: "admission-ignores-work",
        scenario: "overload::costly_patches_do_not_queue_ahead_of_another_namespace",
        message: "patches were applied first",
    },
    Detection {
        bug: "shorter-log-campaigns",
        scenario: "failover::longer_log_takes_over",
        message: "a client has waited",
    },
    Detection {
        bug: "read-index-without-quorum",
        scenario: "reads::partitioned_leader_serves_no_stale_read",
        message: "a stale read",
    },
    Detection {
        bug: "stale-read",
        scenario: "reads::partitioned_leader_serves_no_stale_read",
        message: "a stale read",
    },
    Detection {
        bug: "lease-early",
        scenario: "leases::leases_end_on_time_across_a_crash",
        message: "ended early",
    },
    Detection {
        bug: "lease-early",
        scenario: "locks::contended_lock_has_one_holder_at_a_time",
        message: "two holders",
    },
    Detection {
        bug: "fenced-lock-unlocked",
        scenario: "fencing::no_write_of_a_holder_follows_its_successor",
        message: "an update is lost",
    },
    Detection {
        bug: "fencing-token-reset",
        scenario: "locks::waiters_keep_their_order_across_a_crash",
        message: "a fencing token did not grow",
    },
    Detection {
        bug: "watch-drops-at-failover",
        scenario: "watches::watchers_receive_each_change_once_in_order",
        message: "has missed",
    },
    Detection {
        bug: "deleted-namespace-kept",
        scenario: "namespaces::deletion_survives_a_crash_of_all_nodes",
        message: "the new namespace has old keys",
    },
    Detection {
        bug: "old-epoch-route",
        scenario: "namespaces::recreated_namespace_is_new_at_every_node",
        message: "the new namespace has old keys",
    },
    Detection {
        bug: "once-lost-on-failover",
        scenario: "increments::increments_are_exact_across_leader_failures",
        message: "an increment was applied twice",
    },
    Detection {
        bug: "snapshot-unvalidated",
        scenario: "transactions::snapshots_have_whole_transfers",
        message: "half a transfer",
    },
    Detection {
        bug: "duplicate-kept",
        scenario: "eventual_retries::batch_that_is_retried_across_a_partition_counts_once",
        message: "counts twice",
    },
    Detection {
        bug: "scan-tears-transactions",
        scenario: "whole_reads::default_reads_have_whole_transfers",
        message: "half a transfer",
    },
    Detection {
        bug: "unit-ends-early",
        scenario: "units::mirrors_keep_the_total_across_a_split",
        message: "a mirror has half a transfer",
    },
    Detection {
        bug: "rollback-skips-cut",
        scenario: "rollback::bank_has_its_total_at_any_time",
        message: "half a transfer",
    },
    Detection {
        bug: "cut-accepts-intents",
        scenario: "transactions::snapshots_have_whole_transfers",
        message: "half a transfer",
    },
    Detection {
        bug: "counter-doubled",
        scenario: "increments::increments_are_exact_across_leader_failures",
        message: "an increment was applied twice",
    },
    Detection {
        bug: "sealed-parent-ends-leases",
        scenario: "resharding::a_node_that_misses_the_commit_shows_nothing_old",
        message: "keys of a living lease are gone",
    },
    Detection {
        bug: "view-of-sealed-parent",
        scenario: "resharding::a_node_that_misses_the_commit_shows_nothing_old",
        message: "keys of a living lease are gone",
    },
    Detection {
        bug: "copy-misses-changes",
        scenario: "resharding::splits_and_merges_fail_no_request",
        message: "an addition is lost",
    },
    Detection {
        bug: "records-not-copied",
        scenario: "resharding::splits_and_merges_fail_no_request",
        message: "executed twice",
    },
    Detection {
        bug: "session-ignores-children",
        scenario: "resharding::a_session_never_goes_back_to_a_parent",
        message: "a session has read from a parent",
    },
    Detection {
        bug: "watch-skips-parents",
        scenario: "resharding::splits_and_merges_fail_no_request",
        message: "the watch has a gap",
    },
    Detection {
        bug: "batch-not-regrouped",
        scenario: "resharding::a_batch_that_waits_for_a_split_is_divided_again",
        message: "a write of a batch has failed",
    },
    Detection {
        bug: "confirmed-by-any-follower",
        scenario: "reads::a_follower_in_a_minority_serves_no_stale_read",
        message: "a stale read",
    },
    Detection {
        bug: "notice-before-flush",
        scenario: "follower_commit::no_write_is_lost_with_the_power_of_the_leader",
        message: "committed on a quorum",
    },
    Detection {
        bug: "commit-before-own-flush",
        scenario: "follower_commit::no_write_is_lost_with_the_power_of_the_follower",
        message: "committed on a quorum",
    },
    Detection {
        bug: "notice-not-recorded",
        scenario: "follower_commit::no_read_misses_a_commit_that_only_a_follower_knows",
        message: "a stale read",
    },
    Detection {
        bug: "carrier-not-replaced",
        scenario: "zones::site_receives_writes_after_its_first_node_crashes",
        message: "never decided",
    },
    Detection {
        bug: "older-term-counted",
        scenario: "follower_commit::entries_of_an_older_term_stay_uncommitted_on_two_disks",
        message: "leader completeness",
    },
    Detection {
        bug: "log-given-up-with-rows",
        scenario: "catch_up::copy_in_place_survives_crashes_of_the_receiver_and_the_leader",
        message: "voters keep their logs",
    },
];

pub const FOUND_BY_SCENARIO_OF_HOMES: &[Detection] = &[
    Detection {
        bug: "repair-leaves-home",
        scenario: "homes::moves::repair_waits_for_a_node_in_the_zone",
        message: "no voter is added outside the zone",
    },
    Detection {
        bug: "home-dropped-unfenced",
        scenario: "homes::partitions::name_of_a_cut_off_home_is_free_only_after_the_partition",
        message: "a cut-off home still serves its name",
    },
    Detection {
        bug: "home-seeded-at-zero",
        scenario: "homes::lifecycle::no_lease_id_recurs_in_the_slot_of_a_deleted_home",
        message: "a lease id recurs",
    },
    Detection {
        bug: "home-seeded-at-zero",
        scenario: "homes::lifecycle::recovered_cluster_keeps_its_home_and_gives_new_ones_sessions",
        message: "a new session is refused",
    },
    Detection {
        bug: "history-gap-ignored",
        scenario: "copy_oracle::copies_of_homes_equal_the_model",
        message: "differs from the closest state",
    },
    Detection {
        bug: "scan-includes-homes",
        scenario: "homes::partitions::other_regions_work_without_a_cut_off_home",
        message: "a request waits for a home that it does not need",
    },
    Detection {
        bug: "backup-omits-home",
        scenario: "homes::partitions::other_regions_work_without_a_cut_off_home",
        message: "a backup omits a home in silence",
    },
];
