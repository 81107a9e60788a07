"""Pods without Kubernetes: processes that run examples/kubernetes/app.py as its manifest says.

Each start of a pod gets a new loopback address. The pod's name always resolves to its current address (see
`names_shim.c`).
"""

from __future__ import annotations

import asyncio
import itertools
import os
import pathlib
import random
import re
import shutil
import signal
import sys
from collections.abc import Iterator, Mapping
from typing import Any

from aiohttp import ClientConnectionError, ClientSession, TCPConnector

from aioraft._core import AdminClient
from tests.support.disks import compile_shim
from tests.support.kubernetes import EXAMPLE, container_port, container_variables, stateful_set
from tests.support.processes import DEADLINE_S, FAULT

WARNING_OR_ERROR = re.compile(r" (WARNING|ERROR|CRITICAL) ")


class Pod:
    """One pod of the set; its volume outlives it."""

    def __init__(self, pods: Pods, ordinal: int) -> None:
        self.name = f"{pods.spec['serviceName']}-{ordinal}"
        self.volume = pods.folder / self.name
        self.log = pods.folder / f"{self.name}.log"
        self.ip = ""
        self.is_ready = False
        self._pods = pods
        self._process: asyncio.subprocess.Process | None = None

    async def start(self) -> None:
        """Start the pod's process at a new address."""
        assert self._process is None
        self.ip = next(self._pods.addresses)
        self.volume.mkdir(exist_ok=True)
        environment = self._pods.environment(self)
        self._pods.publish(self)
        with self.log.open("ab") as log:
            self._process = await asyncio.create_subprocess_exec(
                sys.executable, str(EXAMPLE / "app.py"), env=environment, stdout=log, stderr=log
            )

    async def wait_ready(self) -> None:
        """Call the manifest's readiness probe until the pod is ready."""
        path = self._pods.container["readinessProbe"]["httpGet"]["path"]
        async with asyncio.timeout(DEADLINE_S):
            while await self.probe(path) != 200:
                await asyncio.sleep(0.05)
        self.is_ready = True

    async def probe(self, path: str) -> int | None:
        """Return the HTTP status of a probe, or None if the connection fails."""
        self.check()
        try:
            async with self._pods.session.get(f"{self.url}{path}") as response:
                return response.status
        except ClientConnectionError:
            return None

    async def run_pre_stop(self) -> str:
        """Run the manifest's preStop hook without its pause, and return its output."""
        *shell, script = self._pods.container["lifecycle"]["preStop"]["exec"]["command"]
        environment = {**self._pods.environment(self), "PATH": f"{pathlib.Path(sys.executable).parent}:/usr/bin:/bin"}
        hook = await asyncio.create_subprocess_exec(
            *shell, script.partition(";")[2], env=environment, stdout=asyncio.subprocess.PIPE
        )
        output, _ = await asyncio.wait_for(hook.communicate(), DEADLINE_S)
        assert hook.returncode == 0
        return output.decode()

    async def end(self) -> None:
        """Stop the pod as a kubelet does: take it out of the Service, then send SIGTERM."""
        assert self._process is not None
        self.is_ready = False
        self._process.send_signal(signal.SIGTERM)
        grace = self._pods.template["terminationGracePeriodSeconds"]
        status = await asyncio.wait_for(self._process.wait(), grace)
        assert status == 0, f"{self.name} ended with {status}; {self._tail()}"
        self._process = None

    async def kill(self) -> None:
        """Kill the pod, as if its machine had failed."""
        assert self._process is not None
        self.is_ready = False
        if self._process.returncode is None:
            self._process.kill()
        await self._process.wait()
        self._process = None

    def check(self) -> None:
        """Raise if the pod's process has exited by itself."""
        if self._process is not None and self._process.returncode is not None:
            raise AssertionError(f"{self.name} ended with {self._process.returncode}; {self._tail()}")

    @property
    def url(self) -> str:
        return f"http://{self.ip}:{self._pods.http_port}"

    @property
    def is_running(self) -> bool:
        return self._process is not None

    def warnings_and_errors(self) -> list[str]:
        """Return the warnings and errors in the pod's log."""
        lines = self.log.read_text(errors="replace").splitlines()
        return [line for line in lines if WARNING_OR_ERROR.search(line) or FAULT.search(line)]

    async def members(self) -> dict[int, dict[str, Any]]:
        """Return the cluster's members, as this pod knows them."""
        client = AdminClient(f"{self.ip}:{self._pods.raft_port}", cluster="kv")
        found: Mapping[str, Any] = await asyncio.to_thread(client.members, 5.0)
        return {member["id"]: member for member in found["members"]}

    def _tail(self) -> str:
        return f"the end of {self.log}:\n{self.log.read_text(errors='replace')[-3000:]}"


class Pods:
    """The pods of the manifest's StatefulSet, by their ordinals."""

    def __init__(
        self, folder: pathlib.Path, session: ClientSession, randomness: random.Random, ports: tuple[int, int, int]
    ) -> None:
        self.folder = folder
        self.session = session
        self.raft_port, self.http_port, self.admin_port = ports
        self.spec = stateful_set()["spec"]
        self.template = self.spec["template"]["spec"]
        (self.container,) = self.template["containers"]
        self.addresses = _addresses(randomness)
        self._all: dict[int, Pod] = {}
        self._names = folder / "names"
        self._published = {"localhost": "127.0.0.1"}
        self._shim = compile_shim("names_shim", folder)

    def __getitem__(self, ordinal: int) -> Pod:
        if ordinal not in self._all:
            self._all[ordinal] = Pod(self, ordinal)
        return self._all[ordinal]

    @property
    def running(self) -> list[Pod]:
        return [pod for pod in self._all.values() if pod.is_running]

    @property
    def ready(self) -> list[Pod]:
        """The pods to which the Service sends requests."""
        return [pod for pod in self._all.values() if pod.is_ready]

    async def scale(self, replicas: int) -> None:
        """Start the first `replicas` pods, all at once, and wait until they are ready."""
        assert self.spec["podManagementPolicy"] == "Parallel"
        new = [self[ordinal] for ordinal in range(replicas) if not self[ordinal].is_running]
        await asyncio.gather(*(pod.start() for pod in new))
        await asyncio.gather(*(pod.wait_ready() for pod in new))

    def publish(self, pod: Pod) -> None:
        """Make the pod's name resolve to its address, even before it is ready (publishNotReadyAddresses)."""
        self._published[f"{pod.name}.{self.spec['serviceName']}"] = pod.ip
        unfinished = self._names.with_suffix(".new")
        unfinished.write_text("".join(f"{name} {address}\n" for name, address in self._published.items()))
        unfinished.rename(self._names)

    def environment(self, pod: Pod) -> dict[str, str]:
        """Return the environment that the manifest sets for this pod, with the ports of this test."""
        zone = "b" if pod.name == "kv-3" else "a"
        values = container_variables(self.container, name=pod.name, ip=pod.ip, zone=zone)
        (mount,) = (one for one in self.container["volumeMounts"] if one["name"] == "data")
        assert values["DATA_DIR"].startswith(f"{mount['mountPath']}/")
        assert values["HTTP_PORT"] == str(container_port(self.container, "http"))
        raft = f":{container_port(self.container, 'raft')}"
        values = {name: text.replace(raft, f":{self.raft_port}") for name, text in values.items()}
        values["HTTP_PORT"] = str(self.http_port)
        assert values["ADMIN_LISTEN"] == f"0.0.0.0:{container_port(self.container, 'admin')}"
        values["ADMIN_LISTEN"] = f"{pod.ip}:{self.admin_port}"  # the pods of a test share one network
        values["DATA_DIR"] = values["DATA_DIR"].replace(mount["mountPath"], str(pod.volume))
        shim = {"LD_PRELOAD": str(self._shim), "AIORAFT_TEST_NAMES": str(self._names)}
        return {name: os.environ[name] for name in ("PATH", "HOME") if name in os.environ} | values | shim

    async def lose(self, pod: Pod) -> None:
        """Kill the pod and delete its volume."""
        await pod.kill()
        shutil.rmtree(pod.volume)

    async def clean_up(self) -> None:
        for pod in self.running:
            await pod.kill()


def make_session() -> ClientSession:
    """Return a session with a new connection for each request: a Service chooses a pod for each connection."""
    return ClientSession(connector=TCPConnector(force_close=True))


def _addresses(randomness: random.Random) -> Iterator[str]:
    network = f"127.{randomness.randrange(1, 255)}.{randomness.randrange(256)}"
    return (f"{network}.{host}" for host in itertools.count(1))
