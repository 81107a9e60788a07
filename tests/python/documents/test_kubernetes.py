"""The example for Kubernetes: its manifests follow the schemas, and its pods behave as documented.

The pods are processes that run the example's program with the manifest's environment. Each start has a new address.
"""

from __future__ import annotations

import asyncio
import contextlib
import pathlib
import re
import runpy
import socket
from collections.abc import AsyncIterator, Callable
from typing import Any

import kubernetes_validate  # it has no types
import pytest
import pytest_asyncio
from aiohttp import ClientConnectorError

from tests import ROOT
from tests.python.documents.pods import Pod, Pods, make_session
from tests.support.disks import can_build_shim
from tests.support.kubernetes import manifests, stateful_set
from tests.support.processes import CROWDED, DEADLINE_S, make_random

FILES = ("statefulset.yaml", "networkpolicy.yaml")
OLDEST = "1.32"
"""The oldest Kubernetes version whose schemas are checked. The newest available one is checked too."""
EXPECTED = re.compile(
    r"without TLS \(insecure=True\)"  # as the manifest says
    r"|connection to node \d+ lost"  # of a pod that ends
    r"|the cluster is not formed yet"  # on a slow machine
    rf"|{CROWDED.pattern}"
)
"""The warnings that a pod's log may contain."""


@pytest.mark.parametrize("version", [OLDEST, kubernetes_validate.latest_version()])
@pytest.mark.parametrize("file", FILES)
def test_the_manifests_follow_the_schemas(file: str, version: str) -> None:
    for manifest in manifests(file):
        kubernetes_validate.validate(manifest, version, strict=True)


def test_the_schemas_reject_a_misspelled_key() -> None:
    wrong = stateful_set()
    wrong["spec"]["podManagmentPolicy"] = wrong["spec"].pop("podManagementPolicy")
    with pytest.raises(kubernetes_validate.ValidationError):
        kubernetes_validate.validate(wrong, OLDEST, strict=True)


def test_the_pods_pass_the_security_level_restricted() -> None:
    """Checks the manifest's fields against the level "restricted" of Kubernetes' Pod Security Standards."""
    pod = stateful_set()["spec"]["template"]["spec"]
    assert not pod.keys() & {"hostNetwork", "hostPID", "hostIPC", "initContainers"}
    assert all(volume.keys() == {"name", "emptyDir"} for volume in pod["volumes"])
    for container in pod["containers"]:
        context = pod["securityContext"] | container["securityContext"]
        assert context["runAsNonRoot"] is True
        assert context["runAsUser"] != 0
        assert context["seccompProfile"]["type"] == "RuntimeDefault"
        assert context["allowPrivilegeEscalation"] is False
        assert context["capabilities"] == {"drop": ["ALL"]}
        assert not context.keys() & {"privileged", "procMount", "seLinuxOptions", "sysctls"}
        assert not any("hostPort" in port for port in container["ports"])


def test_the_manifests_fit_each_other() -> None:
    services = {
        one["metadata"]["name"]: one["spec"] for one in manifests("statefulset.yaml") if one["kind"] == "Service"
    }
    spec = stateful_set()["spec"]
    labels = spec["template"]["metadata"]["labels"]
    (container,) = spec["template"]["spec"]["containers"]
    environment = {variable["name"]: variable.get("value") for variable in container["env"]}
    headless = services[spec["serviceName"]]
    assert (headless["clusterIP"], headless["publishNotReadyAddresses"]) == ("None", True)
    for selector in (*(one["selector"] for one in services.values()), spec["selector"]["matchLabels"]):
        assert selector.items() <= labels.items()
    ports = {port["name"]: port["containerPort"] for port in container["ports"]}
    expect = int(environment["BOOTSTRAP_EXPECT"])
    assert expect == spec["replicas"]
    seeds = [f"{spec['serviceName']}-{ordinal}.{spec['serviceName']}:{ports['raft']}" for ordinal in range(expect)]
    assert environment["SEEDS"].split(",") == seeds
    assert [container[probe]["httpGet"]["path"] for probe in ("readinessProbe", "livenessProbe")] == [
        "/readyz",
        "/healthz",
    ]
    (policy,) = manifests("networkpolicy.yaml")
    to_pods, to_all, to_operators = policy["spec"]["ingress"]
    assert (
        pod_annotations()["prometheus.io/port"] == str(ports["admin"]) == environment["ADMIN_LISTEN"].rpartition(":")[2]
    )
    assert [port["port"] for port in to_operators["ports"]] == [ports["admin"]]
    assert [port["port"] for port in to_pods["ports"]] == [ports["raft"]]
    assert to_pods["from"] == [{"podSelector": {"matchLabels": spec["selector"]["matchLabels"]}}]
    assert [port["port"] for port in to_all["ports"]] == [ports["http"]]


def test_the_admin_address_defaults_to_loopback() -> None:
    """The program must also work with the first released manifest, which does not set `ADMIN_LISTEN`."""
    admin_address = runpy.run_path(str(ROOT / "examples/kubernetes/app.py"))["admin_address"]
    assert admin_address({}) == ("127.0.0.1", 9400)
    assert admin_address({"ADMIN_LISTEN": "0.0.0.0:9500"}) == ("0.0.0.0", 9500)


# The pods


@pytest_asyncio.fixture
async def pods(tmp_path: pathlib.Path) -> AsyncIterator[Pods]:
    if not can_build_shim():
        pytest.skip("names that are resolved anew need Linux and a C compiler")
    with contextlib.ExitStack() as stack:
        # While these sockets are bound, the system assigns their ports to no other socket.
        held = [stack.enter_context(socket.socket()) for _ in range(3)]
        for one in held:
            one.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            one.bind(("127.0.0.1", 0))
        raft, http, admin = (one.getsockname()[1] for one in held)
        async with make_session() as session:
            pods = Pods(tmp_path, session, make_random(), (raft, http, admin))
            try:
                yield pods
            finally:
                await pods.clean_up()


def pod_annotations() -> dict[str, str]:
    """Return the annotations by which Prometheus finds a pod's metrics."""
    found: dict[str, str] = stateful_set()["spec"]["template"]["metadata"]["annotations"]
    return found


class Clients:
    """Clients that write continuously, through whichever pods are ready."""

    def __init__(self, pods: Pods) -> None:
        self.written: dict[str, str] = {}
        self.failed: list[str] = []
        self._pods = pods
        self._should_stop = False

    @contextlib.asynccontextmanager
    async def writing(self, count: int) -> AsyncIterator[None]:
        async with asyncio.TaskGroup() as tasks:
            for client in range(count):
                tasks.create_task(self._work(client))
            yield
            self._should_stop = True

    async def wait_for_writes(self, count: int) -> None:
        """Wait for `count` more completed writes."""
        goal = len(self.written) + count
        async with asyncio.timeout(DEADLINE_S):
            while len(self.written) < goal:
                await asyncio.sleep(0.01)

    async def _work(self, client: int) -> None:
        number = 0
        while not self._should_stop:
            ready = self._pods.ready
            pod = ready[number % len(ready)]
            key, value = f"{client}.{number}", f"value {number}"
            try:
                async with self._pods.session.put(f"{pod.url}/keys/{key}", data=value) as response:
                    if response.status != 200:
                        self.failed.append(f"{key} through {pod.name}: {response.status} {await response.text()}")
            except ClientConnectorError:
                continue  # a Service may route to a pod that just stopped; no request was sent
            self.written[key] = value
            number += 1

    async def check(self) -> None:
        """Check that no write has failed, and that every ready pod has a sample of the writes."""
        assert not self.failed
        for pod in self._pods.ready:
            for key in list(self.written)[:: max(1, len(self.written) // 20)]:
                async with self._pods.session.get(f"{pod.url}/keys/{key}") as response:
                    assert await response.text() == self.written[key]


async def settled(pod: Pod, done: Callable[[dict[int, dict[str, Any]]], bool]) -> dict[int, dict[str, Any]]:
    """Wait until the pod's members satisfy `done`, and return them."""
    async with asyncio.timeout(DEADLINE_S):
        while not done(members := await pod.members()):
            await asyncio.sleep(0.05)
    return members


def votes(count: int) -> Callable[[dict[int, dict[str, Any]]], bool]:
    """Return a condition: there are `count` members, each with its own name, and three of them vote."""

    def are_there(members: dict[int, dict[str, Any]]) -> bool:
        named = {member["metadata"].get("name") for member in members.values()}
        return len(members) == len(named - {None}) == count and sum(it["votes"] for it in members.values()) == 3

    return are_there


def id_of(name: str, members: dict[int, dict[str, Any]]) -> int:
    (number,) = (number for number, member in members.items() if member["metadata"]["name"] == name)
    return number


def warned(pods: Pods) -> dict[str, list[str]]:
    """Return the unexpected warnings in the pods' logs."""
    found = {
        pod.name: [line for line in pod.warnings_and_errors() if not EXPECTED.search(line)]
        for pod in map(pods.__getitem__, range(4))
    }
    return {name: lines for name, lines in found.items() if lines}


@pytest.mark.asyncio
@pytest.mark.nightly
async def test_the_pods_form_a_cluster_scale_up_restart_and_lose_a_volume(pods: Pods) -> None:
    await pods.scale(3)
    members = await settled(pods[0], votes(3))
    assert sorted(members) == [1, 2, 3]
    clients = Clients(pods)
    async with clients.writing(3):
        await clients.wait_for_writes(50)
        await pods.scale(4)
        members = await settled(pods[0], votes(4))
        # A rolling update: restart one pod at a time, highest ordinal first. Each gets a new address.
        for ordinal in reversed(range(4)):
            await clients.wait_for_writes(20)
            before = pods[ordinal].ip
            await pods[ordinal].end()
            await pods[ordinal].start()
            await pods[ordinal].wait_ready()
            assert pods[ordinal].ip != before
        assert sorted(await settled(pods[0], votes(4))) == sorted(members), "a restart must not change the members"
        await clients.wait_for_writes(50)
    await clients.check()
    assert warned(pods) == {}

    lost = id_of("kv-1", members)
    await pods.lose(pods[1])
    await pods[1].start()
    await pods[1].wait_ready()
    members = await settled(pods[0], lambda members: votes(4)(members) and lost not in members)
    assert id_of("kv-1", members) > max(1, 2, 3, 4)
    await clients.check()
    assert warned(pods) == {}


@pytest.mark.slow
@pytest.mark.asyncio
async def test_pods_without_a_quorum_are_alive_and_not_ready(pods: Pods) -> None:
    await pods[0].start()
    async with asyncio.timeout(DEADLINE_S):
        while await pods[0].probe("/healthz") != 200:
            await asyncio.sleep(0.05)
    assert await pods[0].probe("/readyz") == 503, "the others are not there"
    await pods.scale(3)
    await pods[0].wait_ready()
    await pods[1].kill()
    await pods[2].kill()
    async with asyncio.timeout(DEADLINE_S):
        while await pods[0].probe("/readyz") == 200:
            await asyncio.sleep(0.05)
    assert await pods[0].probe("/healthz") == 200
    await pods.scale(3)
    await pods[0].wait_ready()


@pytest.mark.asyncio
@pytest.mark.nightly
async def test_a_rolling_update_beside_a_pod_that_is_not_ready_stops_writes_and_loses_none(pods: Pods) -> None:
    await pods.scale(3)
    async with pods.session.put(f"{pods[1].url}/keys/a", data="1") as response:
        assert response.status == 200
    await pods[0].kill()
    await pods[2].end()  # as Kubernetes does with podManagementPolicy: Parallel
    async with asyncio.timeout(DEADLINE_S):
        while await pods[1].probe("/readyz") == 200:
            await asyncio.sleep(0.05)
    await pods[2].start()
    await pods[2].wait_ready()  # pods 1 and 2 are a majority
    async with pods.session.get(f"{pods[2].url}/keys/a") as response:
        assert await response.text() == "1"
    for path, text in ((pod_annotations()["prometheus.io/path"], "aioraft_is_leader"), ("/", "<!doctype html>")):
        async with pods.session.get(f"http://{pods[2].ip}:{pods.admin_port}{path}") as response:
            assert text in await response.text()


@pytest.mark.slow
@pytest.mark.asyncio
async def test_sigterm_ends_a_pod_that_waits_for_the_others(pods: Pods) -> None:
    await pods[0].start()
    async with asyncio.timeout(DEADLINE_S):
        while await pods[0].probe("/healthz") != 200:
            await asyncio.sleep(0.05)
    await pods[0].end()


@pytest.mark.slow
@pytest.mark.asyncio
async def test_a_pod_that_is_scaled_away_hands_its_vote_over(pods: Pods) -> None:
    await pods.scale(4)
    last = id_of("kv-3", await settled(pods[0], votes(4)))
    await settled(pods[0], lambda members: members[last]["votes"])  # it is alone in its zone
    assert "is drained" in await pods[3].run_pre_stop()
    await pods[3].end()
    await settled(pods[0], lambda members: votes(4)(members) and not members[last]["votes"])
