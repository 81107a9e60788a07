"""Tests the checker of the bank with histories that have one violation each."""

from __future__ import annotations

import pathlib

import msgspec
import pytest

from tests.chaos.bank_notes import Closing, End, Run, check_bank

A, B, C = "1.1.0", "2.1.0", "3.1.0"
ACCOUNT = 100, A
OPENS = Run(A, A, 10, 11, writes={"a": ACCOUNT})
OPENED = End(A, 20, "ok", [A])


def closing(*journal: str, mails: int = 1) -> Closing:
    return Closing([*journal], {"a": ACCOUNT}, mails)


@pytest.mark.parametrize(
    ("notes", "problem"),
    [
        ([OPENED, Run(B, B, 19, 31, {"a": None}), closing(A)], None),
        ([OPENED, Run(B, B, 21, 31, {"a": None}), closing(A)], "did not exist"),
        ([Run(B, B, 12, 13, {"a": ACCOUNT}), Run(C, C, 14, 15, {"a": None}), closing(A)], "did not exist"),
        ([Run(B, B, 12, 13, {"a": ACCOUNT}, {"": {}}), closing(A)], "did not exist"),
        ([OPENED, Run(B, B, 21, token=1), closing(B, A)], "before its call"),
        ([OPENED, Closing([], {}, 0)], "acknowledged and lost"),
        ([End(A, 20, "applied", []), Closing([], {}, 0)], "acknowledged and lost"),
        ([End(A, 20, "refused", [A]), closing(A)], "refused and applied"),
        ([Run(B, A, 21, token=1), closing(A, B)], "applied twice"),
        ([Run(B, B, 1, delivers=A), Run(C, C, 1, delivers=A), closing(A, B, C, mails=-1)], "not in the outbox"),
        ([closing(A, mails=0)], "whole transactions"),
        ([Run(B, B, 1, token=1), closing(A, B), closing(B)], "different journals"),
    ],
)
def test_violations_in_the_bank_are_found(tmp_path: pathlib.Path, notes: list[object], problem: str | None) -> None:
    (tmp_path / "notes").write_bytes(msgspec.json.Encoder().encode_lines([OPENS, *notes]))
    assert [str(problem) in found for found in check_bank(tmp_path, 0)[1]] == [True] * bool(problem)


def test_a_run_without_transactions_fails(tmp_path: pathlib.Path) -> None:
    (tmp_path / "notes").write_bytes(msgspec.json.encode(Closing([], {}, 0)) + b"\n")
    assert "the bank had only 0 transactions" in check_bank(tmp_path, 60)[1]
