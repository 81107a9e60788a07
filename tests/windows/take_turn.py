"""`take_turn.py DATA_DIR TURN` checks what earlier turns have written, on whichever system, and writes more.

It ends without closing its node, so the next turn needs the log as well as the snapshot.
"""

from __future__ import annotations

import asyncio
import os
import sys
from typing import Never

import aioraft
from aioraft.objects import Counter, Dict

TEXT = "Zoë\n\r\n\x1a" * 1000  # a file in the text mode of Windows would change it


async def main(data_dir: str, turn: int) -> None:
    notes = Dict[str]()
    node = aioraft.Node[Never](id=1, members={1: "127.0.0.1:0"}, data_dir=data_dir, objects={"notes": notes})
    counters = node.groups("counters", Counter)
    async with node:
        assert await notes.items() == {f"{at} {it}": TEXT for it in range(turn) for at in ("snapshot", "log")}
        assert await (await counters.open("turns")).state.add() == turn + 1
        await notes.put(f"snapshot {turn}", TEXT)
        await node.snapshot()
        await notes.put(f"log {turn}", TEXT)
        os.write(1, f"turn {turn} in a shared data directory: passed on {sys.platform}\n".encode())
        os._exit(0)


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], int(sys.argv[2])))
