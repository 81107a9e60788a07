"""docs/reliability.md: the tests that show the effect of each fault.

`grep -rn NAME src tests` finds them. `node:` and `core:` are programs in `tests/python/support`, and a `*` stands for all
tests whose names begin so, or for all in a module.
"""

from __future__ import annotations

import re

from documents import ROOT

TESTS: dict[str, tuple[str, ...]] = {
    "the volume runs short of space": (
        "test_a_volume_that_runs_short_of_space_has_its_log_truncated",
        "engine::snapshots::a_disk_that_is_short_of_room_has_one_taken_without_a_trail",
    ),
    "the disk is full": (
        "test_a_node_stops_at_its_disks_first_error_and_the_others_go_on",
        "disk::a_full_disk_goes_on_with_what_was_held_back_until_files_can_go",
    ),
    "an fsync takes 5 s, on any node": ("test_a_slow_disk_costs_the_others_nothing",),
    "a file is cut off, missing, or has flipped bits or zeros": ("test_a_damaged_directory_opens_whole_or_is_refused",),
    "a power loss interrupts a write": (
        "test_a_node_stops_at_its_disks_first_error_and_the_others_go_on",
        "disk::defect_11_a_batch_torn_in_its_middle_is_cut_off_if_unacknowledged",
    ),
    "an older copy of the directory is put back": (
        "test_an_older_copy_of_the_directory_is_refused_by_the_others",
        "test_a_copy_put_back_is_refused_by_peers_that_were_restarted_since",
        "test_a_copy_that_lacks_entries_of_a_group_is_refused",
    ),
    "the cluster restarts with a long log": (
        "test_a_cluster_that_restarts_with_a_long_log_answers_once_it_is_applied",
        "engine::tests::starting::a_leader_is_elected_however_much_of_the_log_is_not_applied",
    ),
    "`aclose()` with calls in flight": (
        "node:closed_under_load",
        "test_a_signal_ends_the_process_within_the_close_timeout",
    ),
    "the leader closes": (
        "test_a_leader_that_closes_hands_over_first",
        "test_a_leader_that_nobody_can_replace_closes_all_the_same",
    ),
    "the target of `transfer_leader` does not become the leader": (
        "test_a_target_that_hangs_costs_an_error_and_the_leader_leads_on",
    ),
    "the interpreter exits, or the loop is closed, without `aclose()`": (
        "node:without_aclose",
        "core:loop_closed_first",
    ),
    "Ctrl-C": (
        "node:ctrl_c",
        "core:ctrl_c_in_apply",
    ),
    "a forked child outlives its parent's node": ("test_forked_children",),
    "the leader freezes while it answers a request that `on_leader(proxy=True)` forwarded": (
        "test_what_is_passed_on_ends_when_the_leader_is_frozen",
    ),
    "50,000 locks are held, renewed and lost at once": (
        "test_the_work_for_fifty_thousand_locks_is_done_in_small_pieces",
    ),
    "`apply` raises MemoryError, RecursionError, OSError, an `ExceptionGroup` with one of them, or a BaseException that is no `Exception`": (
        "test_what_stops_one_replica_stops_no_other",
        "test_an_entry_that_stopped_a_node_is_applied_after_its_restart",
    ),
    "`apply` takes a second for each entry, or the application blocks its loop for 5 s": (
        "test_a_state_machine_that_takes_a_second_holds_up_its_own_callers_only",
        "test_a_leader_whose_application_blocks_its_loop_leads_on",
    ),
    "a reader of `commits()` stops reading, or is cancelled": (
        "test_a_reader_that_stops_costs_nothing",
        "test_a_reader_cancelled_at_every_step_loses_nothing",
    ),
    "`restore` raises or is missing, or its file is damaged": ("test_what_restore_raises_stops_the_node",),
    "a snapshot's file is damaged": (
        "test_a_damaged_snapshot_is_not_restored",
        "snapshot::tests::damage::a_flipped_bit_anywhere_is_noticed",
    ),
    "a crash while a snapshot is taken, received or installed": (
        "test_whoever_takes_a_snapshot_is_killed",
        "test_whoever_installs_a_snapshot_is_killed",
        "snapshot::tests::faults::d1_*",
        "disk::snapshot_tests::d1_*",
    ),
    "the disk is full or fails while a snapshot is written": (
        "test_a_snapshot_that_fills_the_disk_leaves_the_earlier_one",
        "snapshot::tests::faults::a_failure_at_any_step_of_*",
    ),
    "a leader's snapshot does not fit on the disk": (
        "test_a_follower_refuses_a_snapshot_that_does_not_fit",
        "snapshot::tests::faults::a_snapshot_that_does_not_fit_on_the_disk_is_not_begun",
    ),
    "the connection breaks, hangs or damages data": (
        "test_a_snapshot_arrives_although_its_connection_breaks",
        "network::snapshots::a_transfer_goes_on_where_its_connection_broke_at_any_frame_and_within",
        "network::snapshots::damage_on_the_way_is_noticed_wherever_it_is_and_never_delivered",
    ),
    "a state of 1 GiB, in chunks": (
        "test_snapshot_size",
        "test_snapshot_transfer",
        "network::snapshots::ordinary_messages_go_on_while_a_large_file_is_sent",
    ),
    "a stranger sends garbage, HTTP, a frame header that announces 4 GB, or nothing": (
        "test_strangers_on_the_port_cost_nothing_and_are_told_why",
    ),
    "strangers open 1,000 connections, or cause many log messages": (
        "test_a_thousand_idle_connections_cost_little_and_keep_no_peer_out",
        "network::foreign_dialers_neither_fill_the_log_nor_hide_lines_about_peers",
    ),
    "a peer is no member, or has another cluster, other `members`, no common protocol version, no TLS, or an expired or wrong certificate": (
        "test_nodes_of_two_clusters_refuse_each_other",
        "test_a_node_that_is_no_member_is_refused",
        "network::a_node_of_a_newer_protocol_is_sent_the_versions",
        "test_who_does_not_belong_is_refused_with_a_reason_on_both_sides",
        "network::tls::a_node_cannot_speak_for_another_one_with_its_own_certificate",
    ),
    "two processes run copies of one directory": ("test_a_cloned_disk_is_refused_while_the_first_goes_on",),
    "a peer breaks the protocol, or sends a message that would make raft-rs panic": (
        "test_a_peer_that_breaks_the_protocol_is_disconnected",
        "network::a_peer_that_breaks_the_protocol_is_dropped_while_others_go_on",
        "engine::tests::hostile::*",
        "driver::tests::a_panic_of_the_engine_stops_the_node_as_a_whole_and_leaves_its_files_as_they_were",
    ),
    "`members` has a wrong address for the node itself, or this node's address for a peer": (
        "test_a_node_that_lists_itself_under_another_address_is_told",
    ),
    "addresses change, even all at once": ("test_a_cluster_goes_on_where_all_its_addresses_change_at_once",),
    "a name does not resolve, or resolves to a new address": (
        "test_a_name_that_has_no_address_is_named_and_tried_again",
    ),
    "the leader's process is killed or crashes": ("test_a_killed_leader_holds_nobody_up_for_an_election_timeout",),
    "the leader's connections break, or it is suspended": (
        "test_a_leader_whose_connections_break_leads_on",
        "engine::tests::elections::a_leader_whose_connections_have_broken_is_not_forgotten",
    ),
    "a proxy keeps a connection open but forwards nothing, or a process is paused": (
        "test_connections_that_carry_nothing_any_more_are_replaced",
        "test_a_process_that_stands_still_is_silent_and_not_connected",
    ),
    "founders or a majority are missing": (
        "test_errors_before_formation_name_who_is_missing_and_why",
        "test_errors_without_a_majority_name_who_cannot_be_reached",
    ),
    "a node closes, or its process is killed": ("test_each_connection_is_said_once_and_a_good_end_is_no_warning",),
    "one node runs another `apply`, or another version of code that commands use": (
        "test_all_nodes_say_that_one_has_another_state",
        "test_a_copy_that_is_the_same_again_is_told",
    ),
    "code changes an object outside of a command": (
        "test_the_state_changes_in_commands_only",
        "test_what_is_changed_in_place_on_one_node_is_found",
    ),
    "the answer to a change is lost: the caller was interrupted or killed, or the leader changed": (
        "test_a_lost_answer_and_a_retry_never_add_or_remove_twice",
        "test_a_replacement_goes_on_where_it_was",
    ),
    "the leader crashes during a change": (
        "test_a_joint_change_comes_to_its_end_though_its_leader_crashes",
        "test_nodes_come_and_go_under_load_and_no_command_is_lost_or_doubled",
    ),
    "a removed node, or one whose disk was wiped, starts again": (
        "test_a_node_votes_in_the_place_of_another",
        "test_m1_a_wiped_disk_is_refused_and_comes_back_under_a_new_id",
    ),
    "`members=` differs from the members in the log": ("test_members_only_bootstrap_after_that_the_log_knows_better",),
}
"""The tests of each fault, by the text in the first column of the page's tables."""

DESCRIBED_ELSEWHERE: dict[str, tuple[str, ...]] = {
    "a write or fsync fails, or the log cannot be read": (
        "disk::a_start_reads_from_the_disk_what_may_not_have_been_synced",
        "test_a_node_stops_at_its_disks_first_error_and_the_others_go_on",
        "test_nothing_acknowledged_is_lost_when_all_disks_fail_at_once",
        "test_a_log_that_cannot_be_read_is_the_disks_fault",
    ),
    "the disk or `data_dir` cannot be used at the start": (
        "test_a_start_on_a_bad_disk_is_refused_and_harms_nothing",
        "disk::the_directory_is_taken_by_one_node_at_a_time",
        "disk::a_newer_format_is_refused",
    ),
    "a long load, or a small volume": (
        "test_the_data_directory_stays_bounded",
        "driver::options::a_small_volume_has_a_small_log",
    ),
    "an await is cancelled": (
        "node:cancelled",
        "test_a_storm_of_cancellations_loses_and_doubles_nothing",
    ),
    "a task group fails": ("node:failed_task_group",),
    "a call from another loop, thread or forked child, from inside `apply`, before `start` or after `aclose`": (
        "test_another_loop_is_refused",
        "core:forked",
        "test_calls_from_inside_are_refused",
        "test_before_and_after_its_life",
    ),
    "several processes start one node, as `uvicorn --workers 4` does": (
        "test_an_address_in_use_or_open_to_others",
        "test_a_directory_in_use",
    ),
    "a loop retries failing calls without a pause": ("test_pace",),
    "aioraft is imported in a second interpreter": ("test_a_second_interpreter_is_refused",),
    "`apply` raises an `Exception`, or is `async`": (
        "test_an_exception_is_a_result",
        "test_an_awaitable_is_no_result",
    ),
    "`snapshot()` raises, returns a wrong type, or fills the disk": (
        "test_what_it_raises_fails_the_snapshot_and_not_the_node",
    ),
    "the sender or receiver is killed, or the leader changes": ("test_snapshots_processes",),
    "the receiver has no space, or has not joined yet": (
        "network::snapshots::a_snapshot_that_is_not_wanted_is_refused_with_the_reason",
    ),
    "the sender or receiver breaks the protocol, or is silent or slow": (
        "network::snapshots::a_silent_or_slow_sender_is_dropped",
    ),
    "the node or process ends, or forks, during a snapshot": (
        "test_closing_ends_it",
        "core:with_snapshots_under_way",
    ),
    "a lock holder's process ends": ("test_a_node_frees_what_its_last_process_held",),
    "a client's node ends before it answers a lock request, or a node learns of its own request from a snapshot": (
        "test_a_free_lock_is_had_through_every_node",
        "engine::tests::locks::s5_a_lock_that_is_known_from_a_snapshot_only_is_had",
    ),
    "a lock is granted when its lease has almost expired": (
        "test_a_body_does_not_begin_when_its_lease_is_almost_over",
    ),
    "certificates and their CA are renewed under load": ("test_all_certificates_and_their_ca_are_renewed_under_load",),
    "peers cannot connect to a node": ("test_a_node_that_no_other_can_dial_gets_its_snapshots_and_says_so",),
    "a peer reads too slowly or not at all": (
        "network::a_peer_that_does_not_read_is_dropped_instead_of_buffered_for_ever",
    ),
    "a command, a client's request or an answer is too long": (
        "test_what_is_too_long_for_the_leader_fails_at_once_and_others_go_on",
        "test_what_is_too_long_fails_by_itself_and_other_calls_go_on",
    ),
    "commands are committed during a backup": ("test_a_cluster_that_is_lost_begins_anew",),
    "groups are created, removed and used during a backup": ("test_groups_that_come_go_and_change_meanwhile",),
    "a node has no copy of a group, or runs a release that does not save groups": (
        "network::backups::*",
        "test_a_group_that_no_program_uses_is_refused_or_left_out",
    ),
    "the connection, the command or the disk fails": (
        "snapshot::backup::tests::what_breaks_off_or_is_damaged_leaves_the_last_backup",
    ),
    "`restore` gets a damaged file, or a directory with data": (
        "test_what_stands_in_the_way_is_said_and_stays",
        "test_a_directory_with_data_is_left_alone",
        "snapshot::backup::tests::damage_anywhere_in_a_backup_with_groups_is_noticed",
    ),
    "a learner is stopped, unreachable or behind": (
        "test_a_learner_that_does_not_run_or_cannot_be_reached_is_not_promoted",
    ),
    "the change would leave the leader without a reachable majority": (
        "test_what_would_end_the_quorum_is_refused_with_the_arithmetic",
    ),
    "the leader itself is removed": ("test_a_node_is_removed_whoever_leads_and_whoever_is_asked",),
    "a removed node ends as soon as `remove` has returned": (
        "test_groups_go_on_without_removed_members_that_end_at_once",
    ),
    "`members=` lists a new node that the cluster has not added": (
        "test_a_node_that_nobody_has_added_waits_and_founds_nothing",
    ),
}
"""The same for faults whose effects are on other pages."""


def test_each_fault_on_the_page_has_tests() -> None:
    text = (ROOT / "docs/reliability.md").read_text(encoding="utf-8")
    faults = set(re.findall(r"^\| (.+?) \| ", text, re.MULTILINE)) - {"fault"}
    assert faults == set(TESTS)
    assert not [fault for fault, names in TESTS.items() if all("::" in name for name in names)], "only Rust tests"


def test_the_tests_are_there() -> None:
    sources = (*ROOT.glob("src/**/*.rs"), *ROOT.glob("tests/**/*.py"))
    known = {name for path in sources for name in (path.stem, *re.findall(r"(?:fn|def) (\w+)", path.read_text()))}
    for names in (*TESTS.values(), *DESCRIBED_ELSEWHERE.values()):
        assert names
        for name in names:
            last = re.split("::?", name.removesuffix("::*"))[-1]
            begin = last.removesuffix("*")
            assert last in known or (begin != last and any(one.startswith(begin) for one in known)), name
