"""A worker beside a suspended node, in a cluster with TLS."""

import asyncio
import contextlib
import itertools
import json
import os
import signal
import sys

import pytest

from tests.support.certificates import Authority
from tests.support.processes import DEADLINE_S, reserved_addresses
from tests.support.programs import roaming_worker

pytestmark = pytest.mark.processes


@pytest.mark.slow
@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no SIGSTOP")
@pytest.mark.asyncio
async def test_a_worker_uses_another_member_while_its_node_is_suspended(tmp_path):
    tls, totals = Authority(tmp_path).tls("node", role="peer"), itertools.count(1)

    async def start(number):
        settings = {
            "NODE_NAME": f"app-{number}",
            "NODE_SEEDS": ",".join(at.values()),
            "NODE_ADVERTISE": at[number],
            "NODE_DATA_DIR": tmp_path / str(number),
            "TLS_CERT": tls.cert,
            "TLS_KEY": tls.key,
            "TLS_CA": tls.ca,
        }
        env = os.environ | {f"AIORAFT_SERVE_{key}": str(it) for key, it in settings.items()}
        pipes = dict.fromkeys(("stdin", "stdout"), asyncio.subprocess.PIPE)
        process = await asyncio.create_subprocess_exec(sys.executable, roaming_worker.__file__, env=env, **pipes)
        stack.push_async_callback(process.wait)
        stack.callback(lambda: process.returncode is None and process.kill())
        return process

    async def count(process):
        process.stdin.write(b"\n")
        counted, at_home = json.loads(await process.stdout.readline())
        assert counted == [next(totals)] * 2
        return at_home

    async def count_until_at_home(process):
        while await count(process) != [True, True]:
            await asyncio.sleep(0.05)

    with reserved_addresses(3) as at:
        async with contextlib.AsyncExitStack() as stack, asyncio.timeout(2 * DEADLINE_S):
            hosts = [await start(it) for it in at]
            for host in hosts:
                await count(host)
            guest = await start(1)
            await count_until_at_home(guest)
            hosts[0].send_signal(signal.SIGSTOP)
            os.waitid(os.P_PID, hosts[0].pid, os.WSTOPPED)  # on a busy machine, its threads run on for a moment
            assert await count(guest) == [False, False]
            hosts[0].send_signal(signal.SIGCONT)
            await count_until_at_home(guest)
            hosts[0].kill()
            await hosts[0].wait()
            await count_until_at_home(guest)
