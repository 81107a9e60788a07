"""Runs the `aioraft` command in the test's own process, because a new process for each call would take a second."""

from __future__ import annotations

import asyncio

import pytest

from aioraft import _cli
from aioraft._cli._command import ExitStatus


class Typed:
    """Runs commands on the cluster of `raft_cluster`."""

    def __init__(self, capsys: pytest.CaptureFixture[str]) -> None:
        self._capsys = capsys

    async def __call__(self, *arguments: str, status: ExitStatus = ExitStatus.OK) -> str:
        """Run a command and check its exit status. Return its standard output, or its standard error if it fails."""
        is_offline = arguments[0] in ("inspect", "replay")
        typed = [*arguments] if is_offline else [*arguments, "--cluster", "aioraft.testing"]
        self._capsys.readouterr()
        ended = await asyncio.to_thread(_cli.main, typed)
        output, errors = self._capsys.readouterr()
        assert ended == status, (typed, output, errors)
        if status == ExitStatus.OK:
            assert not errors
            return output
        assert errors.startswith(f"aioraft {arguments[0]}: ")
        assert errors.count("\n") == 1
        return errors
