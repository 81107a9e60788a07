"""Tests a wheel for another Linux: runs three nodes in a root directory of that system, and kills the leader.

.ci/run_elsewhere.py ROOT dist/aioraft-*-manylinux*_aarch64.whl --emulator /usr/bin/qemu-aarch64-static
.ci/run_elsewhere.py ROOT dist/aioraft-*-musllinux*_x86_64.whl --python /usr/bin/python3.12

ROOT needs a Python with its standard library, and nothing else; for another processor, pass --emulator unless
binfmt_misc is set up.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import pathlib
import shutil
import socket
import subprocess
import sys
import tempfile
import time
import zipfile
from typing import Any

PROGRAM = """
import asyncio, json, sys

sys.path.insert(0, sys.argv[3])
import aioraft


class Sum(aioraft.StateMachine[int]):
    total = 0

    def apply(self, entry):
        self.total += int(entry.data)
        return self.total


async def main(me, members):
    async with aioraft.Node(id=me, members=members, data_dir=f"{sys.argv[3]}/{me}", state_machine=Sum()) as node:
        while True:
            total = await node.propose(b"1", timeout=None)
            print(json.dumps({"total": total, "role": node.status().role}), flush=True)
            await asyncio.sleep(0.1)


asyncio.run(main(int(sys.argv[1]), {int(key): value for key, value in json.loads(sys.argv[2]).items()}))
"""
ROUNDS = 20
"""Proposals of each node, before the kill and after it."""


def read(process: subprocess.Popen[str]) -> dict[str, Any]:
    assert process.stdout is not None
    line = process.stdout.readline()
    if not line:
        sys.exit(f"a node ended with {process.wait()}")
    message: dict[str, Any] = json.loads(line)
    return message


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("root", type=pathlib.Path)
    parser.add_argument("wheel", type=pathlib.Path)
    parser.add_argument("--python", default="/usr/bin/python3")
    parser.add_argument("--emulator", type=pathlib.Path, help="a static program; it is copied into the root directory")
    options = parser.parse_args()
    with contextlib.ExitStack() as stack:
        folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(dir=options.root)))
        zipfile.ZipFile(options.wheel).extractall(folder)
        (folder / "program.py").write_text(PROGRAM)
        inside = f"/{folder.name}"
        command = ["chroot", str(options.root), options.python, f"{inside}/program.py"]
        if options.emulator is not None:
            shutil.copy(options.emulator, folder / "emulator")
            command.insert(2, f"{inside}/emulator")
        reserved = [stack.enter_context(socket.socket()) for _ in range(3)]
        for sock in reserved:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            sock.bind(("127.0.0.1", 0))
        members = {number: f"127.0.0.1:{sock.getsockname()[1]}" for number, sock in enumerate(reserved, start=1)}
        running: dict[int, subprocess.Popen[str]] = {}
        for number in members:
            arguments = [str(number), json.dumps(members), inside]
            running[number] = subprocess.Popen([*command, *arguments], stdout=subprocess.PIPE, text=True)
            stack.callback(running[number].wait)
            stack.callback(running[number].kill)
        outputs = {number: [read(process) for _ in range(ROUNDS)] for number, process in running.items()}
        leader = next(number for number, lines in outputs.items() if lines[-1]["role"] == "leader")
        running.pop(leader).kill()
        killed_at = time.monotonic()
        for number, process in running.items():
            outputs[number] += [read(process) for _ in range(ROUNDS)]
        totals = [line["total"] for lines in outputs.values() for line in lines]
        if len(set(totals)) != len(totals):
            sys.exit(f"two proposals had the same result: {sorted(totals)}")
        seconds = time.monotonic() - killed_at
        print(f"{options.wheel}: {len(totals)} proposals")
        print(f"{seconds:.1f} s after the leader was killed, the others had made {ROUNDS} more each")


if __name__ == "__main__":
    main()
