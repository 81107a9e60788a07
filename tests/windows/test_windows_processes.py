"""Those tests with three processes that need no signal of Unix."""

from __future__ import annotations

from test_processes import (
    pytestmark,
    test_no_command_is_lost_or_applied_twice_when_the_leader_is_killed,
    test_nothing_acknowledged_is_lost_when_all_are_killed_at_once,
)

__all__ = [
    "pytestmark",
    "test_no_command_is_lost_or_applied_twice_when_the_leader_is_killed",
    "test_nothing_acknowledged_is_lost_when_all_are_killed_at_once",
]
