"""Carries the findings of each test to pytest's terminal summary, and formats them there.

The pytest plugin imports this module in every test run, so it must not import the code of a node.
"""

from __future__ import annotations

import textwrap
from collections.abc import Iterable, Iterator
from typing import Final

import pytest

from ._findings import Finding

REPORT_ATTRIBUTE: Final = "aioraft_findings"


def attach_findings(report: pytest.TestReport, findings: Iterable[Finding]) -> None:
    """Store findings in a report, as plain values: pytest-xdist can send only those from a worker to its controller."""
    setattr(report, REPORT_ATTRIBUTE, [(finding.text, finding.is_note) for finding in findings])


def summary_lines(reports: Iterable[pytest.TestReport], *, is_strict: bool) -> list[str]:
    """Return the lines of the summary: each distinct finding once, with the notes last."""
    tests_by_finding: dict[Finding, set[str]] = {}
    for test, finding in _attached_findings(reports):
        tests_by_finding.setdefault(finding, set()).add(test)

    lines: list[str] = []
    for finding in sorted(tests_by_finding, key=lambda finding: (finding.is_note, min(tests_by_finding[finding]))):
        lines.append(_name_tests(tests_by_finding[finding]))
        text = f"note: {finding.text}" if finding.is_note else finding.text
        lines += textwrap.indent(text, "  ").splitlines()
    if not is_strict and not all(finding.is_note for finding in tests_by_finding):
        lines.append("Set `raft_strict = true` in pytest's configuration to make these findings fail their tests.")
    return lines


def _attached_findings(reports: Iterable[pytest.TestReport]) -> Iterator[tuple[str, Finding]]:
    for report in reports:
        for text, is_note in getattr(report, REPORT_ATTRIBUTE, ()):
            yield report.nodeid, Finding(text, is_note)


def _name_tests(tests: set[str]) -> str:
    others = len(tests) - 1
    if others == 0:
        return min(tests)
    return f"{min(tests)} and {others} more {'test' if others == 1 else 'tests'}"
