"""The three machines of the production guide, and the steps of the deployment guide."""

from __future__ import annotations

import asyncio
import json
import shutil
import time
from collections.abc import Iterable

from tests.deployments import production_guide as guide
from tests.deployments.builds import Build
from tests.deployments.load_balancer import Backend, LoadBalancer, Probe
from tests.deployments.network import Network
from tests.deployments.systemd import Service
from tests.deployments.traffic import Traffic
from tests.support.processes import DEADLINE_S
from tests.support.waiting import until

# The guide names only the path. Frequent probes make a deployment continue at the first moment that the guide allows.
READINESS = Probe(guide.READINESS_PATH, period_s=0.1, timeout_s=10, failure_threshold=1)


class Shop:
    """Its methods take a machine's short name, such as "node-1"."""

    def __init__(self, network: Network, balancer: LoadBalancer, traffic: Traffic) -> None:
        self.services: dict[str, Service] = {}
        self.backends: dict[str, Backend] = {}
        self._traffic = traffic
        self._operator = network.add_machine("operator")
        for hostname in guide.HOSTNAMES:
            name = hostname.partition(".")[0]
            machine = network.add_machine(hostname)
            self.services[name] = Service(machine)
            self.backends[name] = Backend(name, f"http://{network.addresses[machine]}:{guide.HTTP_PORT}")
            balancer.add(self.backends[name], READINESS)

    async def bootstrap(self, build: Build) -> None:
        await self._operator.shell(guide.CERTIFICATE_COMMANDS)
        for name, service in self.services.items():
            for file in ("ca.pem", f"{name}.pem", f"{name}.key"):
                service.machine.write(f"{guide.CERTIFICATE_DIRECTORY}/{file}", self._operator.path(file).read_text())
            # Only the first line differs between the machines.
            service.machine.write(guide.ENVIRONMENT_FILE, guide.ENVIRONMENT.replace("node-1", name, 1))
            await service.start(build)
        await self.check_health()
        for service in self.services.values():
            with service.machine.path(guide.ENVIRONMENT_FILE).open("a") as file:
                file.write(f"{guide.LINE_AFTER_BOOTSTRAP}\n")

    async def stop(self, name: str) -> None:
        """Stop one machine's service, and check that the other two still have a quorum."""
        await self.services[name].stop()
        await self._until_others_take_over(name)

    async def lose_disk(self, name: str) -> None:
        """Kill one machine's service and delete its data, and check that the other two still have a quorum."""
        await self.services[name].machine.kill_programs()
        shutil.rmtree(self.services[name].state_directory)
        await self._until_others_take_over(name)

    async def _until_others_take_over(self, name: str) -> None:
        await until(lambda: not self.backends[name].is_ready, f"the probe of {name} fails")
        await self._traffic.until_progress()

    async def start(self, name: str, build: Build) -> None:
        await self.services[name].start(build)
        await self.backends[name].until_ready()

    async def deploy(self, name: str, build: Build) -> None:
        """Restart one machine with this build, and wait until it is ready."""
        await self.stop(name)
        await self.start(name, build)

    async def roll_out(self, build: Build) -> None:
        for name in self.services:
            await self.deploy(name, build)
        await self.check_health()
        for backend in self.backends.values():
            assert (await backend.request("GET", "/package")).text == build.package

    async def deploy_refused(self, name: str, build: Build, reason: str) -> None:
        """Restart one machine with a build that must log `reason`, never be ready, and leave the others serving."""
        service, backend = self.services[name], self.backends[name]
        await self.stop(name)
        log_length = service.machine.log.stat().st_size
        backend.probes.clear()
        await service.start(build)

        def is_refused() -> bool:
            return reason.encode() in service.machine.log.read_bytes()[log_length:]

        await until(lambda: is_refused() or backend.is_ready, f"{name} is refused (expected in its log: {reason})")
        await asyncio.sleep(5)  # long enough for the other worker to start, and for a command to stop the other nodes
        assert not [probe for probe in backend.probes if probe.status == 200], f"{name} was ready"
        await self._traffic.until_progress()
        for other in self.backends.keys() - {name}:
            await self.backends[other].until_ready()

    async def check_health(self) -> None:
        """Wait until all machines are ready, and `aioraft status` shows that one of them may fail."""
        for name, backend in self.backends.items():
            await backend.until_ready()
            assert (await backend.request("GET", guide.LIVENESS_PATH)).status == 200, name
        # This exits with 1 while the node has no leader, as just after it has moved to another worker.
        command = f"{guide.OPERATOR_EXPORTS}; aioraft status --json"
        deadline = time.monotonic() + DEADLINE_S
        while True:
            done = await self._operator.run(command)
            if done.returncode == 0 and json.loads(done.stdout)["failures_tolerated"] == 1:
                return
            assert time.monotonic() < deadline, done

    async def check_nothing_is_lost(self, stores: Iterable[str]) -> None:
        await self._traffic.check_nothing_is_lost(stores, self.backends.values())
