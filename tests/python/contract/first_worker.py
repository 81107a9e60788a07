"""The worker that runs the node for `OtherWorker`. One line of input starts it, and the next one closes it."""

import asyncio
import json
import socket
import sys

import aioraft
from aioraft._binding._replica._checks import _restart_replay_check
from tests.python.contract.declared import MACHINES, make_objects


async def serve(names, machine_name, data_dir, settings):
    objects, config = make_objects(names), aioraft.Config(**settings)
    machine = MACHINES[machine_name]
    async with aioraft.Node.from_env(
        objects=objects or None, state_machine=machine, data_dir=data_dir, config=config
    ) as node:
        await node.ready()
        print("started", flush=True)
        await asyncio.to_thread(sys.stdin.readline)
    print("closed", flush=True)


if __name__ == "__main__":
    _restart_replay_check._CHECKPOINT_PAUSE_S = 3600.0  # as the fixture `no_timed_checkpoints` does
    with socket.create_server(("127.0.0.1", 0)):  # a process that listens keeps the node
        for line in sys.stdin:
            asyncio.run(serve(*json.loads(line)))
