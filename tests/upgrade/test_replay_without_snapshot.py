"""A state machine without `snapshot` starts on the directories of either release, whatever check they hold (rule E2)."""

import subprocess
import sys

from tests.upgrade.releases import FORMER, THIS, environment_of

PROGRAM = """
import asyncio, contextlib, sys
import aioraft

class Bank(aioraft.StateMachine, raises=ValueError):
    total = 0

    def apply(self, entry):
        if int(entry.data) > 1000:
            raise ValueError
        self.total += int(entry.data)
        return self.total

async def main():
    async with aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=sys.argv[1], state_machine=Bank()) as node:
        with contextlib.suppress(aioraft.ApplyError):
            await node.propose(b"5000")
        print(await node.propose(b"1"))

asyncio.run(main())
"""


def test_neither_an_upgrade_nor_a_rollback_is_refused(tmp_path):
    command = sys.executable, "-c", PROGRAM, tmp_path
    releases = FORMER, THIS, FORMER, THIS, THIS
    assert [int(subprocess.check_output(command, env=environment_of(it))) for it in releases] == [1, 2, 3, 4, 5]
