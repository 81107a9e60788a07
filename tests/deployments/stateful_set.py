"""The pods of examples/kubernetes, each on its own machine, with the manifest's variables, probes and preStop hook."""

from __future__ import annotations

import asyncio
import json
import re
from typing import Any

from tests.deployments.builds import THIS_RELEASE
from tests.deployments.load_balancer import Backend, LoadBalancer, Probe
from tests.deployments.network import Network
from tests.support.kubernetes import EXAMPLE, container_port, container_variables, stateful_set

DOCKERFILE = (EXAMPLE / "Dockerfile").read_text()
(IMAGE_COMMAND,) = map(json.loads, re.findall(r"^CMD (.*)", DOCKERFILE, re.MULTILINE))
(IMAGE_PROGRAM,) = re.findall(r"^COPY examples/kubernetes/app.py (.*)", DOCKERFILE, re.MULTILINE)


class Pod:
    """Its machine, and so its volume, outlives each termination."""

    def __init__(self, ordinal: int, spec: dict[str, Any], network: Network, balancer: LoadBalancer) -> None:
        self.name = f"{spec['serviceName']}-{ordinal}"
        self.machine = network.add_machine(f"{self.name}.{spec['serviceName']}")
        self.zone = ""
        self.termination_delay_s = 0.0
        """How late the pod's kubelet acts on a deletion."""
        self.hook_status: int | None = None
        """The exit status of the last preStop hook."""
        self._network = network
        self._balancer = balancer
        self._template = spec["template"]["spec"]
        (self._container,) = self._template["containers"]
        self._process: asyncio.subprocess.Process | None = None
        self._package = THIS_RELEASE
        self.backend = Backend(self.name, self._url())

    @property
    def variables(self) -> dict[str, str]:
        ip = self._network.addresses[self.machine]
        return container_variables(self._container, name=self.name, ip=ip, zone=self.zone)

    @property
    def is_running(self) -> bool:
        return self._process is not None

    async def start(self, package: str = THIS_RELEASE) -> None:
        command = [str(EXAMPLE / "app.py") if word == IMAGE_PROGRAM else word for word in IMAGE_COMMAND]
        self._package = package
        self._process = await self.machine.start(command, self.variables, package=package)
        self._balancer.add(self.backend, self._probe("readinessProbe"))

    def change_address(self) -> None:
        """Give the terminated pod a new IP address, and publish that under its name."""
        self._network.move({self.machine: self._network.new_address()})
        self._network.publish(self.machine.hostname, [self.machine])
        self.backend.url = self._url()

    async def is_alive(self) -> bool:
        probe = self._probe("livenessProbe")
        return (await self.backend.request("GET", probe.path, timeout_s=probe.timeout_s)).status == 200

    async def terminate(self) -> None:
        """Leave the Service, run the preStop hook, and send SIGTERM. The program must exit within the grace period."""
        await self._balancer.remove(self.backend)
        await asyncio.sleep(self.termination_delay_s)
        async with asyncio.timeout(self._template["terminationGracePeriodSeconds"]):
            command = self._container["lifecycle"]["preStop"]["exec"]["command"]
            hook = await self.machine.start(command, self.variables, package=self._package)
            self.hook_status = await hook.wait()
            self._process.terminate()
            assert await self._process.wait() == 0, self.name
        self._process = None

    def _url(self) -> str:
        port = container_port(self._container, self._container["readinessProbe"]["httpGet"]["port"])
        return f"http://{self._network.addresses[self.machine]}:{port}"

    def _probe(self, kind: str) -> Probe:
        probe = self._container[kind]
        return Probe(
            probe["httpGet"]["path"], probe["periodSeconds"], probe["timeoutSeconds"], probe["failureThreshold"]
        )


class StatefulSet:
    def __init__(self, network: Network, balancer: LoadBalancer, replicas_max: int) -> None:
        self.spec = stateful_set()["spec"]
        assert self.spec["podManagementPolicy"] == "Parallel"
        self.pods = [Pod(ordinal, self.spec, network, balancer) for ordinal in range(replicas_max)]
        self._terminations: dict[Pod, asyncio.Task[None]] = {}

    async def scale(self, replicas: int, package: str = THIS_RELEASE) -> None:
        """Like `kubectl scale`, this waits neither for readiness nor for terminations."""
        for pod in self.pods[:replicas]:
            if not pod.is_running:
                await pod.start(package)
        for pod in self.pods[replicas:]:
            if pod.is_running and pod not in self._terminations:
                self._terminations[pod] = asyncio.create_task(pod.terminate())

    async def until_terminated(self) -> None:
        await asyncio.gather(*self._terminations.values())
        self._terminations.clear()

    async def until_ready(self) -> None:
        for pod in self.pods:
            if pod.is_running:
                await pod.backend.until_ready()
                assert await pod.is_alive(), pod.name

    async def voters(self) -> set[str]:
        """Return the names of the pods that vote, as the first pod knows them."""
        command = 'aioraft members --node "$ADVERTISE" --cluster "$CLUSTER" --json'
        members = json.loads(await self.pods[0].machine.shell(command, self.pods[0].variables))["members"]
        return {member["metadata"].get("name") for member in members if member["votes"]}
