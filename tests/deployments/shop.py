"""The three machines of the production guide, and the steps of the deployment guide."""

from __future__ import annotations

import asyncio
import json
import shutil
import subprocess
import time
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from tests.deployments import production_guide as guide
from tests.deployments.builds import Build
from tests.deployments.load_balancer import Backend, LoadBalancer, Probe
from tests.deployments.network import Machine, Network
from tests.deployments.setups import PRODUCTION, SHARED_NAME, Setup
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
        self.machines: dict[str, Machine] = {}
        self._network = network
        self._traffic = traffic
        self._setup = PRODUCTION
        self._operator = network.add_machine("operator")
        for hostname in guide.HOSTNAMES:
            name = hostname.partition(".")[0]
            self.machines[name] = network.add_machine(hostname)
            self.services[name] = Service(self.machines[name])
            self.backends[name] = Backend(name, self._url(name))
            balancer.add(self.backends[name], READINESS)
        self.publish_shared_name()

    @property
    def addresses(self) -> dict[str, str]:
        """The current IP address of each machine."""
        return {name: self._network.addresses[machine] for name, machine in self.machines.items()}

    def _url(self, name: str) -> str:
        return f"http://{self.addresses[name]}:{guide.HTTP_PORT}"

    async def bootstrap(self, build: Build, setup: Setup = PRODUCTION, *, previous_release_on: str = "") -> None:
        """Start a new cluster. `previous_release_on` names a machine that runs the build on the previous release.

        That machine could not join a cluster that this release has written to, so the others are upgraded instead.
        """
        self._setup = setup
        if setup.certificate_commands:
            await self._install_certificates(setup.certificate_commands)
        for name, service in self.services.items():
            service.configure(setup.variables_at_bootstrap(name, self.addresses))
            await service.start(build.on_previous_release() if previous_release_on else build)
        await self.check_health()
        for name, service in self.services.items():
            if previous_release_on and name != previous_release_on:
                await service.stop()
                await self._until_unready(name)
                await self.start(name, build)
                await self.check_health()
            service.configure(setup.variables_after_bootstrap(name))

    async def _install_certificates(self, commands: str) -> None:
        await self._operator.shell(commands)
        for name, machine in self.machines.items():
            for file in ("ca.pem", f"{name}.pem", f"{name}.key"):
                machine.write(f"{guide.CERTIFICATE_DIRECTORY}/{file}", self._operator.path(file).read_text())

    async def operate(self, script: str) -> subprocess.CompletedProcess[str]:
        """Run a script on the operator's machine, with the variables of the `aioraft` command."""
        return await self._operator.run(f"{self._setup.operator_exports}; {script}")

    async def kill_and_move(self, addresses: Mapping[str, str]) -> None:
        """Kill all services at once, and give the machines these IP addresses. Only the load balancer follows them."""
        await asyncio.gather(*(machine.kill_programs() for machine in self.machines.values()))
        await until(lambda: not any(backend.is_ready for backend in self.backends.values()), "all probes fail")
        self._network.move({self.machines[name]: address for name, address in addresses.items()})
        for name, backend in self.backends.items():
            backend.url = self._url(name)

    def publish_host_names(self) -> None:
        for machine in self.machines.values():
            self._network.publish(machine.hostname, [machine])

    def publish_shared_name(self) -> None:
        self._network.publish(SHARED_NAME, self.machines.values())

    async def restart(self, *names: str) -> None:
        """Start these services again, or all, each with its last build. This does not wait for readiness."""
        for name in names or self.services:
            await self.services[name].start(self.services[name].build)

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
        await self._until_unready(name)
        await self._traffic.until_progress()

    async def _until_unready(self, name: str) -> None:
        await until(lambda: not self.backends[name].is_ready, f"the probe of {name} fails")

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

    async def deploy_refused(self, name: str, build: Build, reason: str) -> None:
        """Restart one machine with a build that must log `reason`, never be ready, and leave the others serving."""
        service, backend = self.services[name], self.backends[name]
        await self.stop(name)
        backend.probes.clear()
        await service.start(build)
        await until(
            lambda: service.has_logged(reason) or backend.is_ready, f"{name} is refused (expected in its log: {reason})"
        )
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
            assert (await backend.request("GET", "/package")).text == self.services[name].build.package, name
        # This exits with 1 while the node has no leader, as just after it has moved to another worker.
        await self.until_reported("status", lambda status: status["failures_tolerated"] == 1)

    async def until_reported(self, command: str, condition: Callable[[Any], bool], *, exit_status: int = 0) -> None:
        """Repeat an `aioraft` command until it has this exit status, and its JSON output meets the condition."""
        deadline = time.monotonic() + DEADLINE_S
        while True:
            done = await self.operate(f"aioraft {command} --json")
            if done.returncode == exit_status and condition(json.loads(done.stdout)):
                return
            assert time.monotonic() < deadline, done

    async def check_nothing_is_lost(self, stores: Iterable[str]) -> None:
        await self._traffic.check_nothing_is_lost(stores, self.backends.values())
