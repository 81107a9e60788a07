"""docs/reference/guarantees.md#faults-and-their-effects: the tests that show the effect of each fault.

To find a test, run `grep -rn NAME src tests` with the last part of its name. A name with `::` is a Rust test. A name
after `node:` or `core:` is a program in `tests/support/programs`, which a test runs. A final `*` stands for all tests
with that prefix, or for all tests of a module.
"""

from __future__ import annotations

import re

import pytest

from tests import ROOT
from tests.support.documents import text_of

TESTS: dict[str, tuple[str, ...]] = {
    "the volume runs low on space": (
        "test_a_volume_that_runs_short_of_space_has_its_log_truncated",
        "engine::snapshots::low_disk_space_triggers_a_snapshot_that_keeps_no_trailing_entries",
    ),
    "the disk is full": (
        "test_a_node_stops_at_its_first_disk_error_and_the_others_continue",
        "disk::a_full_disk_uses_the_reserved_space_until_log_files_can_be_purged",
    ),
    "an fsync takes 5 s, on any node": ("test_a_hanging_fsync_on_one_node_does_not_block_the_others",),
    "a write hangs for ten election timeouts": (
        "test_a_leader_whose_disk_hangs_hands_over_and_does_not_count",
        "engine::tests::disks::h1_*",
    ),
    "fsyncs take one to ten election timeouts": (
        "test_slow_disks_elect_a_leader",
        "engine::tests::disks::h2_*",
    ),
    "a majority of the disks pause": (
        "engine::tests::disks::h1_leadership_stays_unless_the_other_voters_that_store_are_a_majority",
        "test_the_leader_remains_while_the_disks_of_its_followers_pause",
        "engine::tests::overload::a_cluster_clears_its_backlog_after_its_disks_have_paused",
    ),
    "a file is truncated, missing, or corrupted by flipped bits or zeros": (
        "test_a_damaged_directory_opens_without_data_loss_or_is_refused",
    ),
    "the directory or a required file other than a snapshot is deleted, moved or replaced while the node runs": (
        "test_an_idle_node_stops_when_its_directory_is_deleted",
        "test_a_busy_node_stops_when_its_directory_is_replaced_by_a_copy",
        "disk::directory_check_tests::d4_*",
    ),
    "a power loss interrupts a write": (
        "test_a_node_stops_at_its_first_disk_error_and_the_others_continue",
        "disk::defect_11_a_batch_torn_in_its_middle_is_truncated_if_unacknowledged",
    ),
    "a copy of a log file is left in the log's directory": (
        "test_a_copy_is_refused_until_it_is_moved_away",
        "test_a_copy_that_an_earlier_release_has_written_to_replaces_its_original",
    ),
    "an older copy of the directory is restored": (
        "test_an_older_copy_of_the_directory_is_refused_by_the_others",
        "test_a_rolled_back_directory_is_refused_even_after_the_peers_restart",
        "test_an_older_directory_that_lacks_entries_of_a_group_is_refused",
    ),
    "the cluster restarts with a long log": (
        "test_a_cluster_that_restarts_with_a_long_log_answers_once_it_is_applied",
        "engine::tests::starting::a_leader_is_elected_however_much_of_the_log_is_not_applied",
    ),
    "proposals exceed the disks' throughput": (
        "test_proposals_beyond_what_the_cluster_commits_are_not_sent",
        "engine::tests::overload::under_overload_calls_succeed_at_nearly_the_capacity_of_the_disks",
    ),
    "a follower's disk or link is too slow for the load": (
        "test_a_slow_follower_adds_no_duplicates_to_the_log",
        "engine::tests::overload::a_slow_follower_adds_no_duplicates_to_the_log",
    ),
    "a voter is near its memory limit, or at its `Config.max_state_bytes`": (
        "test_no_request_ends_a_node_that_has_a_memory_limit",
        "test_nodes_that_are_filled_to_their_limit_go_on",
        "test_the_smallest_voter_decides_and_a_refused_command_is_not_in_the_log",
        "test_at_the_limit_all_that_adds_no_data_goes_on_and_deletions_make_room",
    ),
    "a small command expands in memory, such as `List.extend` of 4 million zeros": (
        "test_small_commands_that_amplify_are_refused",
        "test_a_node_does_not_decode_what_a_larger_client_sends",
    ),
    "many commands are in flight, on any nodes": (
        "test_commands_in_flight_count",
        "test_many_requests_at_once_end_no_node",
        "test_a_burst_of_a_client_ends_no_node_that_is_at_its_limit",
    ),
    "groups fill a node": (
        "test_all_groups_of_a_node_share_its_memory_and_stay_at_rest",
        "test_a_group_on_some_nodes_is_limited_only_by_these",
    ),
    "the results of one or many reads, such as `items()`, do not fit": (
        "test_each_long_read_is_whole_or_refused",
        "test_a_host_without_memory_adds_no_long_answer_to_its_sockets",
    ),
    "the voter with the least memory is down": ("test_an_absent_voter_counts_only_until_the_absence_timeout",),
    "a client exceeds its link's bandwidth": (
        "test_a_burst_of_a_client_does_not_clog_a_slow_link",
        "client::tests::back_pressure::*",
    ),
    "you call `aclose()` with calls in flight": (
        "node:closed_under_load",
        "test_a_signal_ends_the_process_within_the_close_timeout",
    ),
    "the leader closes": (
        "test_a_closing_leader_transfers_leadership_first",
        "test_an_isolated_leader_closes_although_it_cannot_transfer_leadership",
    ),
    "a node closes after a majority has closed": ("test_the_last_node_does_not_wait_for_a_majority_to_close",),
    "the target of `transfer_leader` does not become the leader": (
        "test_a_transfer_to_an_unresponsive_node_fails_and_proposals_still_commit",
    ),
    "the interpreter exits, or the loop is closed, without `aclose()`": (
        "node:without_aclose",
        "core:loop_closed_first",
    ),
    "you press Ctrl-C, or a signal handler calls `sys.exit`": (
        "node:ctrl_c",
        "core:ctrl_c_in_apply",
        "test_interrupts",
    ),
    "a forked child outlives its parent's node": ("test_forked_children",),
    "the leader freezes while handling a request forwarded by `on_leader(proxy=True)`": (
        "test_a_proxied_response_is_aborted_when_the_leader_freezes",
    ),
    "50,000 locks are held, renewed and lost simultaneously": (
        "test_fifty_thousand_locks_do_not_block_the_event_loop",
    ),
    "`apply` raises MemoryError, RecursionError, OSError, an `ExceptionGroup` with one of them, or a BaseException that is not an `Exception`": (
        "test_a_fatal_error_in_apply_on_one_node_does_not_stop_the_others",
        "test_an_entry_that_stopped_a_node_is_applied_after_its_restart",
    ),
    "the SQLite file of a state machine with `durable_applied` is locked, damaged or on a failing disk, or `apply` raises a class that `faults=` names": (
        "test_a_node_whose_file_is_locked_stops_and_applies_the_entry_after_its_restart",
        "test_which_exceptions_stop_the_node",
    ),
    "a leader is partitioned while proposals of `lead` are in flight": (
        "test_a_deposed_leader_does_not_write_after_its_successor",
    ),
    "`apply` takes over a second per entry": (
        "test_a_slow_state_machine_delays_only_the_callers_on_its_own_node",
        "test_slow_commands_are_logged_with_a_rate_limit",
    ),
    "the application blocks its loop for 5 s": (
        "test_a_leader_keeps_leading_while_the_application_blocks_its_event_loop",
    ),
    "the application makes no progress for ten election timeouts, and at least 10 s": (
        "test_an_idle_leader_hands_over_the_cluster_and_its_idle_groups",
        "test_leadership_stays_during_a_long_migration",
    ),
    "a reader of `commits()` stops reading, or is cancelled": (
        "test_a_stalled_commits_reader_does_not_buffer_entries_in_memory",
        "test_a_commits_reader_cancelled_at_any_step_loses_no_entry",
    ),
    "`restore` raises or is missing, or its file is corrupt": ("test_an_exception_in_restore_stops_the_node",),
    "a snapshot file is corrupt": (
        "test_a_damaged_snapshot_is_not_restored",
        "snapshot::tests::damage::a_flipped_bit_anywhere_is_noticed",
    ),
    "name lookups are slow, as when the first name server is down": (
        "test_nodes_clients_and_commands_connect_while_the_first_name_server_is_down",
        "test_a_new_node_waits_for_a_slow_lookup_of_its_seed",
    ),
    "a running node's snapshot file is corrupt, truncated or deleted": (
        "test_d11_a_follower_catches_up_although_all_snapshots_are_damaged",
        "test_d11_a_graceful_stop_replaces_damaged_snapshots",
        "test_d11_a_deleted_snapshot_is_written_again_without_a_call",
        "test_d11_the_snapshot_command_replaces_a_damaged_file",
        "test_d11_a_backup_does_not_depend_on_an_earlier_file",
    ),
    "a node crashes while it takes, receives or installs a snapshot": (
        "test_a_node_killed_while_taking_a_snapshot_recovers",
        "test_a_node_killed_while_installing_a_snapshot_recovers",
        "snapshot::tests::faults::d1_*",
        "disk::snapshot_tests::d1_*",
    ),
    "the disk is full or fails while a snapshot is written": (
        "test_a_snapshot_that_fills_the_disk_leaves_the_earlier_one",
        "snapshot::tests::faults::a_failure_at_any_step_of_*",
    ),
    "a node's own snapshot does not fit on the disk": (
        "test_a_snapshot_that_does_not_fit_is_written_once_and_the_node_continues",
        "snapshot::tests::faults::a_snapshot_that_does_not_fit_leaves_space_for_the_log_and_is_written_only_once",
        "engine::snapshots::a_growing_log_does_not_shorten_the_backoff_after_a_failed_snapshot",
    ),
    "the leader's snapshot does not fit on a follower's disk": (
        "test_a_follower_refuses_a_snapshot_that_does_not_fit",
        "snapshot::tests::faults::a_snapshot_that_does_not_fit_on_the_disk_is_not_begun",
    ),
    "the connection breaks, hangs or corrupts data during a snapshot transfer": (
        "test_a_snapshot_arrives_although_its_connection_breaks",
        "network::snapshots::a_transfer_resumes_after_a_disconnect_between_or_within_frames",
        "network::snapshots::corruption_in_transit_is_detected_at_any_byte_and_never_delivered",
    ),
    "a 1 GiB state is written in chunks": (
        "test_snapshot_size",
        "test_snapshot_transfer",
        "network::snapshots::ordinary_messages_go_on_while_a_large_file_is_sent",
    ),
    "an unknown host sends garbage, HTTP, a header for a 4 GB frame, or nothing": (
        "test_foreign_connections_are_refused_with_a_reason_and_use_few_resources",
    ),
    "unknown hosts open 1,000 connections, or trigger many log messages": (
        "test_a_thousand_idle_connections_use_few_resources_and_do_not_block_peers",
        "network::foreign_dialers_neither_fill_the_log_nor_hide_lines_about_peers",
    ),
    "a peer is not a member, or has a different cluster or `members`, no common protocol version, no TLS, or an invalid certificate": (
        "test_nodes_of_two_clusters_refuse_each_other",
        "test_a_node_that_is_no_member_is_refused",
        "network::a_peer_with_only_newer_protocol_versions_is_refused_with_the_version_range",
        "test_a_peer_without_a_valid_certificate_is_refused_and_both_sides_report_why",
        "network::tls::a_node_cannot_impersonate_another_with_its_own_certificate",
    ),
    "two processes run copies of one directory": (
        "test_a_node_on_a_cloned_directory_is_refused_while_the_original_continues",
    ),
    "a peer violates the protocol, or sends a message that would make raft-rs panic": (
        "test_a_peer_that_breaks_the_protocol_is_disconnected",
        "network::a_peer_that_breaks_the_protocol_is_dropped_while_others_go_on",
        "engine::tests::hostile::*",
        "driver::tests::an_engine_panic_stops_the_whole_node_and_leaves_its_files_unchanged",
    ),
    "`members` has a wrong address for the node itself, or this node's address for a peer": (
        "test_a_node_reports_a_peer_address_that_points_to_itself",
    ),
    "addresses change, even all simultaneously": ("test_a_cluster_works_after_a_restart_with_all_addresses_changed",),
    "a running client's address passes to another cluster of the same name": (
        "test_m11_a_client_does_not_use_an_unrelated_cluster_or_a_session_there",
        "test_m11_a_client_resumes_its_session_when_its_cluster_returns",
    ),
    "a name does not resolve, or resolves to a new address": (
        "test_an_unresolvable_host_name_is_reported_and_the_peer_can_still_connect",
    ),
    "the leader's process is killed or crashes": (
        "test_proposals_resume_before_the_election_timeout_when_the_leader_is_killed",
    ),
    "the leader's connections break, or it is suspended": (
        "test_a_leader_keeps_leading_when_its_connections_break",
        "engine::tests::elections::broken_connections_to_the_leader_do_not_start_an_early_election",
    ),
    "a proxy keeps a connection open but forwards nothing, or a process is paused": (
        "test_connections_that_silently_drop_all_data_are_replaced",
        "test_a_suspended_process_is_reported_as_silent_and_disconnected",
    ),
    "there is no quorum, or an initial member is missing at bootstrap": (
        "test_errors_before_the_cluster_forms_name_the_missing_nodes_and_the_cause",
        "test_errors_without_a_majority_name_the_unreachable_nodes",
    ),
    "a node closes, or its process is killed": (
        "test_each_connection_is_logged_once_and_a_clean_shutdown_is_not_a_warning",
    ),
    "one node runs a different version of `apply`, or of code that commands use": (
        "test_all_nodes_report_a_replica_whose_state_differs",
        "test_a_difference_is_no_longer_reported_once_the_replicas_are_equal_again",
    ),
    "`apply` raises for an entry on some nodes only": (
        "test_a_command_that_only_one_build_applies_is_reported_also_if_none_follows",
        "test_it_is_found_after_clean_restarts_and_shown_until_a_repair",
    ),
    "a ready-made object's command raises an unexpected exception": (
        "test_each_node_logs_an_unexpected_exception_of_our_command_once",
    ),
    "code changes an object outside a command": (
        "test_changing_the_state_outside_a_command_is_refused",
        "test_state_mutated_in_place_on_one_node_is_reported_as_a_difference",
    ),
    "the response to a change is lost: the caller was interrupted or killed, or the leader changed": (
        "test_a_lost_answer_and_a_retry_never_add_or_remove_twice",
        "test_calling_replace_again_completes_a_replacement_whose_caller_crashed",
    ),
    "the leader crashes during a change": (
        "test_a_joint_change_completes_although_the_leader_crashes",
        "test_membership_changes_under_load_neither_lose_nor_duplicate_commands",
    ),
    "a removed node, or one whose disk was wiped, restarts": (
        "test_replace_makes_the_new_node_a_voter_and_removes_the_old_one",
        "test_m1_a_wiped_disk_is_refused_and_comes_back_under_a_new_id",
    ),
    "`members=` differs from the members in the log": (
        "test_a_restarted_node_takes_the_membership_from_its_log_not_from_members",
    ),
}
"""The tests of each fault, by the text in the first column of the page's tables."""

DESCRIBED_ELSEWHERE: dict[str, tuple[str, ...]] = {
    "a write or fsync fails, or the log cannot be read": (
        "disk::opening_the_log_drops_possibly_unsynced_files_from_the_page_cache",
        "test_a_node_stops_at_its_first_disk_error_and_the_others_continue",
        "test_nothing_acknowledged_is_lost_when_all_disks_fail_at_once",
        "test_a_log_read_error_stops_the_node_and_is_reported_as_a_disk_failure",
    ),
    "the disk or `data_dir` cannot be used at the start": (
        "test_a_start_on_a_bad_disk_is_refused_and_harms_nothing",
        "disk::the_directory_is_locked_by_one_node_at_a_time",
        "disk::a_newer_format_is_refused",
    ),
    "a long load, or a small volume": (
        "test_the_data_directory_stays_bounded",
        "node::tuning::a_small_volume_has_a_small_log",
    ),
    "an await is cancelled": (
        "node:cancelled",
        "test_each_proposal_is_applied_exactly_once_despite_many_cancellations",
    ),
    "a task group fails": ("node:failed_task_group",),
    "a call from another loop, thread or forked child, from inside `apply`, before `start` or after `aclose`": (
        "test_calls_from_another_event_loop_are_refused",
        "core:forked",
        "test_calls_from_inside_apply_are_refused",
        "test_calls_before_start_and_after_close_raise_node_closed_error",
    ),
    "several processes start one node, as `uvicorn --workers 4` does": (
        "test_start_refuses_a_listen_address_that_is_in_use_or_insecure",
        "test_start_refuses_a_data_directory_that_is_in_use",
    ),
    "a loop retries failing calls without a pause": ("test_failure_backoff",),
    "aioraft is imported in a second interpreter": ("test_a_second_interpreter_is_refused",),
    "`apply` raises an `Exception`, or is `async`": (
        "test_an_exception_in_apply_raises_apply_error_and_the_node_continues",
        "test_an_awaitable_returned_by_apply_raises_apply_error",
    ),
    "`snapshot()` raises, returns a wrong type, or fills the disk": (
        "test_an_exception_in_snapshot_fails_the_snapshot_and_not_the_node",
    ),
    "the sender or receiver is killed, or the leader changes": ("test_snapshots_processes",),
    "the receiver has no space, or has not joined yet": (
        "network::snapshots::a_receiver_that_cannot_accept_a_snapshot_refuses_it_with_the_reason",
    ),
    "the sender or receiver breaks the protocol, or is silent or slow": (
        "network::snapshots::a_silent_or_slow_sender_is_dropped",
    ),
    "the node or process ends, or forks, during a snapshot": (
        "test_closing_the_node_aborts_a_snapshot_in_progress",
        "core:with_snapshots_under_way",
    ),
    "a lock holder's process ends": ("test_a_restarted_node_releases_the_locks_of_its_previous_process",),
    "a client's node ends before it answers a lock request, or a node learns of its own request from a snapshot": (
        "test_a_client_acquires_a_free_lock_through_any_node",
        "engine::tests::locks::s5_an_acquire_succeeds_when_its_grant_arrives_only_in_a_snapshot",
    ),
    "a lock is granted when its lease has almost expired": (
        "test_a_lease_granted_almost_expired_is_renewed_before_acquire_returns",
    ),
    "certificates and their CA are renewed under load": ("test_all_certificates_and_their_ca_are_renewed_under_load",),
    "peers cannot connect to a node": (
        "test_a_node_that_peers_cannot_dial_gets_snapshots_and_reports_being_unreachable",
    ),
    "a peer reads too slowly or not at all": (
        "network::a_peer_that_does_not_read_is_dropped_instead_of_buffered_for_ever",
    ),
    "a command, a client's request or an answer is too long": (
        "test_a_proposal_over_the_leaders_size_limit_fails_at_once_and_others_succeed",
        "test_an_oversized_request_or_result_fails_only_its_own_call",
    ),
    "commands are committed during a backup": ("test_a_lost_cluster_is_restored_from_a_backup_taken_under_load",),
    "groups are created, removed and used during a backup": (
        "test_a_backup_is_restorable_when_groups_are_created_removed_and_written_during_it",
    ),
    "a node has no copy of a group, or runs a release that does not save groups": (
        "network::backups::*",
        "test_a_group_that_no_program_uses_fails_the_backup_or_is_omitted_with_stale",
    ),
    "the connection, the command or the disk fails": (
        "snapshot::backup::tests::an_interrupted_or_damaged_backup_leaves_the_previous_one_intact",
    ),
    "`restore` gets a damaged file, or a directory with data": (
        "test_a_failed_backup_or_restore_reports_why_and_leaves_existing_files_in_place",
        "test_restore_refuses_a_directory_that_has_data",
        "snapshot::backup::tests::damage_anywhere_in_a_backup_with_groups_is_noticed",
    ),
    "a learner is stopped, unreachable or behind": (
        "test_a_learner_that_does_not_run_or_cannot_be_reached_is_not_promoted",
    ),
    "the change would leave the leader without a reachable majority": (
        "test_a_change_that_would_lose_the_quorum_is_refused_with_the_voter_counts",
    ),
    "the leader itself is removed": ("test_a_leader_or_follower_can_be_removed_through_itself_or_another_node",),
    "a removed node ends as soon as `remove` has returned": (
        "test_groups_stay_available_when_a_member_closes_right_after_its_removal",
    ),
    "`members=` lists a new node that the cluster has not added": (
        "test_a_node_that_was_not_added_waits_and_does_not_form_a_cluster",
    ),
}
"""The same for faults whose effects are on other pages."""


def test_each_fault_on_the_page_has_tests() -> None:
    text = text_of("docs/reference/guarantees.md#faults-and-their-effects")
    faults = set(re.findall(r"^\| (.+?) \| ", text, re.MULTILINE)) - {"fault"}
    assert faults == set(TESTS)
    assert not [fault for fault, names in TESTS.items() if all("::" in name for name in names)], "only Rust tests"


@pytest.mark.slow
def test_the_listed_tests_exist() -> None:
    sources = (*ROOT.glob("src/**/*.rs"), *ROOT.glob("tests/**/*.py"))
    known = {name for path in sources for name in (path.stem, *re.findall(r"(?:fn|def) (\w+)", path.read_text()))}
    for names in (*TESTS.values(), *DESCRIBED_ELSEWHERE.values()):
        assert names
        for name in names:
            last = re.split("::?", name.removesuffix("::*"))[-1]
            begin = last.removesuffix("*")
            assert last in known or (begin != last and any(one.startswith(begin) for one in known)), name
