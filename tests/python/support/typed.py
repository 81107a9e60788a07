"""The command `aioraft` in a test's own process, beside the nodes that it asks: a process for each takes a second."""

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
        """Return what was said, on standard output where all is well."""
        typed = [*arguments, "--cluster", "aioraft.testing"]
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
