"""The shortest application: it starts, counts its keys, reports them, and waits. It imports nothing else.

`first_call NUMBER MEMBERS DATA_DIR` runs a node, as bench_node.py does. With only HOST:PORT, it asks Redis.
"""

import asyncio
import json
import sys


async def report(keys: int) -> None:
    print(json.dumps({"keys": keys}), flush=True)
    await asyncio.to_thread(sys.stdin.read)


async def on_aioraft(number: str, members: str, data_dir: str) -> None:
    from aioraft import Node
    from aioraft.objects import Dict

    keys, addresses = Dict[bytes](), {int(member): it for member, it in json.loads(members).items()}
    async with Node.from_env(id=int(number), members=addresses, data_dir=data_dir, objects={"dict": keys}) as node:
        await node.ready()
        await report(await keys.size())


async def on_redis(host: str, port: str) -> None:
    from glide import GlideClient, GlideClientConfiguration, NodeAddress

    client = await GlideClient.create(GlideClientConfiguration([NodeAddress(host, int(port))], request_timeout=10_000))
    await report(await client.dbsize())


if __name__ == "__main__":
    asyncio.run(on_redis(*sys.argv[1].split(":")) if len(sys.argv) == 2 else on_aioraft(*sys.argv[1:]))
