"""A node whose process forks a child, which lives on when the node is killed or closed.

`python forking_node.py ADDRESS DATA_DIR CLIENT_SOCKET HOW END`: HOW is a key of `CHILDREN`. The child prints its pid.
If END is `close`, the parent then closes the node and prints "closed". If it is `wait`, the node keeps running.
"""

from __future__ import annotations

import asyncio
import ctypes
import os
import signal
import sys
from collections.abc import Callable

import aioraft
from tests.support.machines import Adder

CHILDREN: dict[str, Callable[[], int]] = {
    "by Python": os.fork,
    # Fork as a C library would: Python's at-fork hooks do not run.
    "beside Python": lambda: ctypes.PyDLL(None).fork(),
}


def fork(how: str) -> None:
    """Fork a child that prints its pid, redirects standard output to /dev/null, and waits to be killed."""
    has_said, tell = os.pipe()
    if CHILDREN[how]() == 0:
        say(os.getpid())
        os.write(tell, b".")
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        while True:
            signal.pause()
    os.read(has_said, 1)  # so that the child's line comes first


def say(what: object) -> None:
    sys.stdout.write(f"{what}\n")
    sys.stdout.flush()


async def main(address: str, data_dir: str, client_socket: str, how: str, end: str) -> None:
    async with aioraft.Node(
        id=1, members={1: address}, data_dir=data_dir, state_machine=Adder(), client_socket=client_socket
    ) as node:
        await node.propose(b"1")
        async with aioraft.connect(f"unix:{client_socket}") as client:
            await client.propose(b"1")
            fork(how)
            if end == "wait":
                await asyncio.Event().wait()
    say("closed")
    await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
