"""Runs `scripted_process.py` as the nodes and clients of either release."""

import asyncio
import json
import pathlib
import sys
from asyncio.subprocess import PIPE

from tests.support.processes import DEADLINE_S
from tests.upgrade.releases import FORMER, THIS, environment_of

PROGRAM = pathlib.Path(__file__).with_name("scripted_process.py")
NODES = 1, 2, 3
ALL_BUT_LAST = 1, 2
"""The nodes that can be upgraded and rolled back. The first write after node 3 is upgraded too opens the gate."""
ROLLOUTS = (THIS, ALL_BUT_LAST), (FORMER, ALL_BUT_LAST), (THIS, NODES)
"""An upgrade that is rolled back as late as possible, and then a complete one: each step's release, and its nodes."""
NEWER_FORMAT = "has format 10, and this aioraft reads formats up to 8: upgrade this node"
"""How the previous release refuses a directory whose gate is open."""


class Scripted:
    """Processes by their names. Numbers are nodes, and others are clients."""

    def __init__(self, folder, members):
        self.folder, self.members, self.running = folder, members, {}

    async def start(self, names, release, build="first"):
        await self.launch(names, release, build)
        await self._until_serving(names, build)

    async def start_mixed(self, build="first"):
        """Start a new cluster in which only the last node runs the previous release."""
        await self.launch(NODES[-1:], FORMER, build)
        await self.launch(ALL_BUT_LAST, THIS, build)
        await self._until_serving(NODES, build)

    async def start_refused(self, name, release, build="first"):
        """Start a process that must fail, and return its exception."""
        await self.launch([name], release, build)
        assert await asyncio.wait_for(self.running[name].wait(), DEADLINE_S) == 1
        await self.running.pop(name).communicate()
        return self.log_of(name).read_text().rpartition("Traceback")[2]

    async def _until_serving(self, names, build):
        for name in names:
            await self(name, "await calls.ready()" if build.startswith("database") else "await hits.add(0)")

    async def launch(self, names, release, build="first", *, worker_of=None):
        """Start processes, without waiting until they serve. Workers get the settings of the node `worker_of`."""
        for name in names:
            if name in self.running:
                await self.stop(name)
            number = worker_of or name
            node = [str(number), self.folder / str(number), self.members[number]] if isinstance(number, int) else []
            command = sys.executable, PROGRAM, build, json.dumps({it: self.members[it] for it in NODES}), *node
            with self.log_of(name).open("a") as log:
                self.running[name] = await asyncio.create_subprocess_exec(
                    *command, env=environment_of(release), stdin=PIPE, stdout=PIPE, stderr=log
                )

    def log_of(self, name):
        return self.folder / f"{name}.log"

    def formats(self):
        return {int((self.folder / str(number) / "FORMAT").read_text().split()[-1]) for number in NODES}

    async def roll(self, release, build="first", nodes=NODES):
        for number in nodes:
            await self.start([number], release, build)

    async def make_leader(self, number, log="calls"):
        """`log` is an expression for the node, or for one of its groups."""
        if (leader := await self(number, f"(await {log}.wait_for_leader()).leader")) != number:
            await self(leader, f"await {log}.transfer_leader({number})")

    async def stop(self, name):
        self.running[name].stdin.close()
        assert await asyncio.wait_for(self.running[name].wait(), DEADLINE_S) == 0
        del self.running[name]

    async def kill(self, name):
        self.running[name].kill()
        await self.running.pop(name).communicate()

    async def __call__(self, name, expression):
        self.running[name].stdin.write(f"{expression}\n".encode())
        answer = await asyncio.wait_for(self.running[name].stdout.readline(), 2 * DEADLINE_S)
        assert answer, f"{name} has ended at {expression}"
        return json.loads(answer)

    async def tool(self, *arguments, release=THIS, node=1, status=0):
        command = sys.executable, "-m", "aioraft", *arguments, *(["--node", self.members[node]] if node else [])
        process = await asyncio.create_subprocess_exec(*command, env=environment_of(release), stdout=PIPE, stderr=PIPE)
        output, errors = await process.communicate()
        assert process.returncode == status, (output, errors)
        return (errors if status else output).decode()
