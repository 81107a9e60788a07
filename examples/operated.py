"""A node to try the command `aioraft` on. It adds the numbers that you type.

python examples/operated.py 1 1=127.0.0.1:7401 2=127.0.0.1:7402 3=127.0.0.1:7403    # and 2 and 3, in other terminals
python examples/operated.py 4 1=127.0.0.1:7401 4=127.0.0.1:7404                     # later: waits until it is added

The examples in docs/operations/running.md use it. `upgraded.py` is a newer version of this program, for a rolling
upgrade.
"""

from __future__ import annotations

import asyncio
import contextlib
import signal
import sys

import aioraft


class Counter(aioraft.StateMachine[int]):
    """A command is a number in ASCII; its result is the sum so far."""

    def __init__(self) -> None:
        self.sum = 0

    def command(self, line: bytes) -> bytes:
        """Return the command for a line that was typed, or raise ValueError."""
        return b"%d" % int(line)

    def version_for(self, command: bytes) -> int:
        """Return the version of the state machine that this command needs."""
        return 1

    def apply(self, entry: aioraft.Entry) -> int:
        self.sum += int(entry.data)
        return self.sum

    def snapshot(self) -> bytes:
        return b"%d" % self.sum

    def restore(self, data: bytes) -> None:
        self.sum = int(data)


async def add_lines(node: aioraft.Node[int], counter: Counter) -> None:
    """Add every line of standard input. When the input ends, the node continues."""
    reader = asyncio.StreamReader()
    loop = asyncio.get_running_loop()
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
    while line := (await reader.readline()).strip():
        try:
            command = counter.command(line)
            print("sum", await node.propose(command, needs=counter.version_for(command)), flush=True)
        except (ValueError, aioraft.RaftError) as error:
            print(f"not added: {error}", flush=True)


async def run(number: int, members: dict[int, str], counter: Counter) -> None:
    """Run node `number` until Ctrl-C or SIGTERM, or until it is removed, or the cluster is recovered without it."""
    node = aioraft.Node(id=number, members=members, cluster="demo", data_dir=f"data/{number}", state_machine=counter)
    async with node:
        adding = asyncio.create_task(add_lines(node, counter))
        ending = asyncio.create_task(node.wait_stopped())
        asyncio.get_running_loop().add_signal_handler(signal.SIGINT, ending.cancel)
        print(f"node {number} runs", flush=True)
        try:
            await ending
        except (aioraft.RemovedError, aioraft.SupersededError) as error:
            print(error, flush=True)
        finally:
            adding.cancel()


def main(counter: Counter) -> None:
    """Read the arguments: the id of this node, then the id and address of every node."""
    members = {int(number): address for number, _, address in (argument.partition("=") for argument in sys.argv[2:])}
    # SIGTERM ends it like Ctrl-C. Without a handler, process 1 of a container would ignore it.
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))
    with contextlib.suppress(KeyboardInterrupt, asyncio.CancelledError):
        asyncio.run(run(int(sys.argv[1]), members, counter))


if __name__ == "__main__":
    main(Counter())
