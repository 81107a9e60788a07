"""A state machine without `snapshot` starts on the directories of either release, whatever check they hold (rule E2)."""

import subprocess
import sys

from tests.upgrade.releases import FORMER, THIS, environment_of
from tests.upgrade.scripted import NEWER_FORMAT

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
    bank = Bank()
    async with aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=sys.argv[1], state_machine=bank) as node:
        if sys.argv[2] == "write":
            with contextlib.suppress(aioraft.ApplyError):
                await node.propose(b"5000")
            await node.propose(b"1")
        await node.read_barrier()
        print(bank.total)

asyncio.run(main())
"""


def test_a_single_node_can_be_upgraded_and_rolled_back_until_its_first_write(tmp_path):
    def run(release, action):
        command = sys.executable, "-c", PROGRAM, tmp_path, action
        return subprocess.run(command, env=environment_of(release), capture_output=True, text=True, check=False)

    steps = (FORMER, "write", 1), (THIS, "read", 1), (FORMER, "write", 2), (THIS, "write", 3), (THIS, "write", 4)
    for release, action, total in steps:
        done = run(release, action)
        assert (done.returncode, done.stdout.strip()) == (0, str(total)), done.stderr
    assert NEWER_FORMAT in run(FORMER, "read").stderr
