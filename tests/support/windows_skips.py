"""The tests of `make test-windows` that cannot run there, and why."""

from __future__ import annotations

import pytest

REASONS = {
    "no wheel has the echo driver": ("bridge/test_driver_",),
    "it looks into /proc": ("test_a_cluster_that_is_left_open",),
    "it needs a Unix socket": (
        "test_a_unix_socket_is_private",
        "test_a_socket_is_not_put_where_others_can_write",
        "test_the_admin_application_of_each_worker",
        "test_an_unexpanded_tilde_causes_a_warning",
        "test_the_socket_of_another_node_draws_the_warning",
        "test_invalid_arguments_and_early_calls_fail_without_connecting",
    ),
    "it sends a signal of Unix; tests/windows presses Ctrl-C instead": (
        "test_ctrl_c_ends_a_wait_for_a_lock",
        "test_ctrl_c_at_any_moment",
        "test_ctrl_c_interrupts_next",
        "test_watch_prints_a_line_for_each_change_until_ctrl_c",
    ),
    "it imitates Linux or macOS": ("test_macos_has_only_the_memory", "test_cgroup_"),
    "it needs a finer clock of CPU time than Windows has": (
        "test_fifty_thousand_locks_do_not_block",
        "test_claims_that_wait_for_a_renewal_are_woken",
    ),
    "it reads /dev/stdin": ("test_a_backup_goes_through_pipes",),
}
"""For each reason, parts of the tests' ids."""


def skip_on_windows(item: pytest.Item) -> None:
    for reason, parts in REASONS.items():
        if any(part in item.nodeid for part in parts):
            pytest.skip(reason)
