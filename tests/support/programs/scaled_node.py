"""A node process under an autoscaler. It writes until SIGTERM, and prints each key that was acknowledged."""

from __future__ import annotations

import asyncio
import itertools
import json
import signal
import sys
from typing import Any

import aioraft
from aioraft.objects import Counter, Dict

CONFIG = aioraft.Config(election_timeout=0.5, heartbeat_interval=0.05, propose_timeout=30, close_timeout=20)


async def main(settings: dict[str, Any]) -> None:
    stop = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    was_suspended: list[bool] = []
    signal.signal(signal.SIGCONT, lambda *_: was_suspended.append(True))
    keys = Dict[int]()
    node = aioraft.Node.join(**settings, objects={"keys": keys}, config=CONFIG)
    kinds = [node.groups("everywhere", Counter), node.groups("placed", Counter, replicas=3)]
    async with node:
        groups = [await kind.open("count") for kind in kinds]
        for number in itertools.count():
            try:
                await keys.put(key := f"{node.id}.{number}", number)
                counts = [await group.state.add() for group in groups]
            except (aioraft.FatalError, aioraft.NodeClosedError, aioraft.OutcomeUnknownError):
                if not was_suspended:
                    raise
                await asyncio.sleep(0.05)
                continue
            said = {"key": key, "counts": counts}
            members = {it.metadata.get("name", ""): it.votes for it in node.members().values()}
            sys.stdout.write(json.dumps({**said, "members": members, "size": len(node.members())}) + "\n")
            sys.stdout.flush()
            if stop.is_set():
                break


if __name__ == "__main__":
    asyncio.run(main(json.loads(sys.argv[1])))
