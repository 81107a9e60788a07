"""A node that takes snapshots and purges its log, and then waits for a line of input before it closes.

python purging_node.py DATA_DIR
"""

import asyncio
import sys

import aioraft

LOG_BYTES = 4 << 20
COMMAND = bytes(64 << 10)


class Stateless(aioraft.StateMachine[None]):
    def apply(self, entry: aioraft.Entry) -> None:
        pass

    def snapshot(self) -> bytes:
        return b"nothing"

    def restore(self, data: bytes) -> None:
        pass


async def main(data_dir: str) -> None:
    config = aioraft.Config(log_bytes=LOG_BYTES, snapshot_bytes=LOG_BYTES // 4)
    members = {1: "127.0.0.1:0"}
    async with aioraft.Node(id=1, members=members, data_dir=data_dir, state_machine=Stateless(), config=config) as node:
        for _ in range(2 * LOG_BYTES // len(COMMAND)):
            await node.propose(COMMAND, timeout=None)
        sys.stdout.write("written\n")
        sys.stdout.flush()
        await asyncio.to_thread(sys.stdin.readline)


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))
