"""The measured systems: how each is started on loopback, and which calls it supports."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import functools
import importlib.util
import json
import os
import pathlib
import shutil
import sys
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from unittest import mock

from benches import ROOT
from benches.harness.child import Child, agreed_leader, program, reserved_addresses
from benches.harness.load import LAG_PROBE_VARIABLE

TARGET = pathlib.Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))

TRANSACTIONS = ("transfer", "hot")
PUTS_AND_GETS = ("put", "get", "put_model", "get_model")
FIRST_CALL = program("first_call")
ALL_CALLS = (*PUTS_AND_GETS, "add", "queue", "lock", *TRANSACTIONS)


@dataclasses.dataclass(frozen=True)
class Start:
    """A restart, up to the first answer. In aioraft, the replica and the application are one process."""

    keys: int
    replica_cpu_s: float
    application_cpu_s: float


@dataclasses.dataclass(frozen=True)
class Cluster:
    """A running cluster."""

    callers: Sequence[Child]
    """The processes that make the calls: a replica, or separate clients."""
    children: Sequence[Child]
    """All processes, including the callers."""
    replica: Child | None = None
    """A process that has the data, and makes no calls."""
    restart: Callable[[int], Awaitable[list[Start]]] | None = None
    """Lets `replica` take a snapshot, then kills and starts it so many times. It stays down afterwards."""
    data_dirs: Sequence[pathlib.Path] = ()
    """The data directory of each replica, for the systems that steady.py measures."""


@dataclasses.dataclass(frozen=True)
class Contender:
    """A measured system."""

    name: str
    start: Callable[[pathlib.Path], AbstractAsyncContextManager[Cluster]]
    """Starts the system. The argument is a folder on the measured disk."""
    missing_dependency: Callable[[], str | None] = lambda: None
    """Returns what must be installed first, or None."""
    kinds: Sequence[str] = ("propose",)
    """The supported kinds of calls. A `read` is linearizable."""
    alarm_text: str | None = None
    """If the system logs this text, its answers may be wrong."""


def available(systems: Iterable[Contender]) -> list[Contender]:
    """Return the systems that are installed, and report the others."""
    installed = []
    for system in systems:
        if reason := system.missing_dependency():
            print(f"{system.name} is left out: {reason}", file=sys.stderr)
        else:
            installed.append(system)
    return installed


def single_process(name: str, *command: str) -> Contender:
    """Return a contender that is one process. The folder is appended to `command`."""

    @contextlib.asynccontextmanager
    async def start(folder: pathlib.Path) -> AsyncIterator[Cluster]:
        async with Child(*command, str(folder), log=folder / "client.log") as client:
            await client.expect("ready")
            yield Cluster([client], [client])

    return Contender(name, start)


DISK = single_process("append + fdatasync", *program("disk"))
PLAIN_FUTURES = single_process("plain futures", *program("plain_futures"))
LIMIT = single_process("the limit", *program("without_raft"))
BARE_BRIDGE = single_process("the bare bridge", *program("bare_bridge"))
ASYNC_RUNTIMES = single_process("pyo3-async-runtimes", *program("bare_bridge"), "--runtime")


def aioraft(*, on_follower: bool = False, keys: int = 0) -> Contender:
    """Three nodes, one of which makes the calls. With `keys` they run `aioraft.objects`, with a `Dict` of that size."""

    @contextlib.asynccontextmanager
    async def start(folder: pathlib.Path) -> AsyncIterator[Cluster]:
        async with AsyncExitStack() as stack:
            nodes, leader = await _start_nodes(stack, folder, keys)
            client = next(node for number, node in nodes.children.items() if (number != leader) == on_follower)
            yield Cluster([client], list(nodes.children.values()), data_dirs=_data_dirs(folder))

    return Contender(f"aioraft{', on a follower' if on_follower else ''}", start, kinds=_kinds(keys))


def aioraft_on_uvloop() -> Contender:
    """Like `aioraft`, but all three nodes run on uvloop."""

    @contextlib.asynccontextmanager
    async def start(folder: pathlib.Path) -> AsyncIterator[Cluster]:
        async with AsyncExitStack() as stack:
            nodes, leader = await _start_nodes(stack, folder, 0, "--uvloop")
            yield Cluster([nodes.children[leader]], list(nodes.children.values()))

    return Contender("aioraft on uvloop", start, _dependency_check(module="uvloop"), _kinds(0))


def aioraft_client(keys: int) -> Contender:
    """Like `aioraft`, but a client of the leader makes the calls, in a process of its own."""

    @contextlib.asynccontextmanager
    async def start(folder: pathlib.Path) -> AsyncIterator[Cluster]:
        async with AsyncExitStack() as stack:
            nodes, leader = await _start_nodes(stack, folder, keys)
            command = (*program("bench_calls"), nodes.addresses[leader], str(keys))
            client = await stack.enter_async_context(Child(*command, log=folder / "client.log"))
            await client.expect("ready")
            yield Cluster([client], [*nodes.children.values(), client], data_dirs=_data_dirs(folder))

    return Contender("aioraft, a client through TCP", start, kinds=_kinds(keys))


def aioraft_worker(keys: int, *, runs_node: bool, has_own_class: bool = False) -> Contender:
    """Three nodes of `Node.from_env`. The calls come from the leader's process, or from another worker of that node."""

    @contextlib.asynccontextmanager
    async def start(folder: pathlib.Path) -> AsyncIterator[Cluster]:
        async with AsyncExitStack() as stack:
            options = ["--from-env", "--own-class"] if has_own_class else ["--from-env"]
            nodes, leader = await _start_nodes(stack, folder, keys, *options)
            caller = nodes.children[leader]
            if not runs_node:
                caller = await stack.enter_async_context(Child(*caller.command, log=folder / "worker.log"))
                await caller.expect("ready")
            follower = leader % 3 + 1
            restart = functools.partial(_restart_node, nodes, follower, folder)
            yield Cluster([caller], [*{*nodes.children.values(), caller}], nodes.children[follower], restart)

    name = "`from_env`, the node's process" if runs_node else "`from_env`, another worker"
    name += ", with an own class" if has_own_class else ""
    return Contender(f"aioraft, {name}", start, kinds=(*PUTS_AND_GETS, "queue", "transfer"))


def of_build(contender: Contender, package: pathlib.Path) -> Contender:
    """Return a contender whose processes import aioraft from another folder, such as that of an unpacked wheel."""
    if not (package / "aioraft").is_dir():  # Python would import the installed build instead
        sys.exit(f"{package} has no folder aioraft: unpack a wheel there")
    return _with_environment(contender, f"{contender.name}, before", {"PYTHONPATH": str(package.resolve())})


def with_lag_probe(contender: Contender) -> Contender:
    """Return a contender whose Python processes also measure the lag of their event loops, which slows them down."""
    return _with_environment(contender, f"{contender.name}, with the lag probe", {LAG_PROBE_VARIABLE: "1"})


def _with_environment(contender: Contender, name: str, variables: dict[str, str]) -> Contender:
    @contextlib.asynccontextmanager
    async def start(folder: pathlib.Path) -> AsyncIterator[Cluster]:
        with mock.patch.dict(os.environ, variables):
            async with contender.start(folder) as cluster:
                yield cluster

    return dataclasses.replace(contender, name=name, start=start)


async def _restart_node(nodes: Nodes, number: int, folder: pathlib.Path, times: int) -> list[Start]:
    node, starts = nodes.children[number], []
    node.send(snapshot=True)
    await node.expect("snapshot")
    await node.kill()
    place = str(number), json.dumps(nodes.addresses), str(folder / str(number))
    for _ in range(times):
        async with Child(*FIRST_CALL, *place, log=folder / "restart.log") as again:
            starts.append(Start(await again.expect("keys"), again.cpu_s(), again.cpu_s()))
    return starts


def _data_dirs(folder: pathlib.Path) -> list[pathlib.Path]:
    return [folder / str(number) for number in (1, 2, 3)]


def _kinds(keys: int) -> Sequence[str]:
    return ALL_CALLS if keys else ("propose", "propose_many", "read")


async def _start_nodes(stack: AsyncExitStack, folder: pathlib.Path, keys: int, *options: str) -> tuple[Nodes, int]:
    """Start three nodes, with objects if there are `keys`. Return the nodes and the leader's id."""
    # Like etcd, they compact their logs. Each entry that stays takes memory for its place in the files.
    nodes = await aioraft_nodes(stack, folder, f"--keys={keys}", "--snapshots", *options)
    return nodes, await agreed_leader(nodes.children.values())


def three_processes(name: str, program: pathlib.Path, *options: str) -> Contender:
    """Three nodes of a program, with `options` and then the arguments of protocol.rs. The leader makes the calls."""

    @contextlib.asynccontextmanager
    async def start(folder: pathlib.Path) -> AsyncIterator[Cluster]:
        async with AsyncExitStack() as stack:
            members = stack.enter_context(reserved_addresses(3))
            all_members = ",".join(f"{number}={address}" for number, address in members.items())
            nodes = {}
            for number in members:
                command = (str(program), *options, str(number), all_members, str(folder / str(number)))
                nodes[number] = await stack.enter_async_context(Child(*command, log=folder / f"{number}.log"))
            await asyncio.gather(*(node.expect("ready") for node in nodes.values()))
            leader = await agreed_leader(nodes.values())
            yield Cluster([nodes[leader]], list(nodes.values()), data_dirs=_data_dirs(folder))

    def missing_dependency() -> str | None:
        return None if program.exists() else f"there is no {program}: `make bench-openraft` builds it"

    return Contender(name, start, missing_dependency)


WITHOUT_PYTHON = three_processes("aioraft without Python", TARGET / "release" / "without_python")
OPENRAFT = three_processes("openraft", TARGET / "openraft" / "release" / "openraft-node")
FLOOR = three_processes("the floor", TARGET / "release" / "floor")


def one_node(*, durable: bool) -> Contender:
    @contextlib.asynccontextmanager
    async def start(folder: pathlib.Path) -> AsyncIterator[Cluster]:
        with reserved_addresses(1) as members:
            async with aioraft_node(1, members, folder, durable=durable) as node:
                await node.expect("ready")
                yield Cluster([node], [node])

    if durable:
        return Contender("one node", start)
    return Contender("one node in memory", start)


@dataclasses.dataclass(frozen=True)
class Nodes:
    """Running nodes of aioraft, by their ids."""

    children: dict[int, Child]
    addresses: dict[int, str]
    sockets: dict[int, str]


async def aioraft_nodes(stack: AsyncExitStack, folder: pathlib.Path, *options: str) -> Nodes:
    """Start three processes of `bench_node.py` with these options, and wait until they are ready."""
    members = stack.enter_context(reserved_addresses(3))
    socket_dir = stack.enter_context(tempfile.TemporaryDirectory())  # the path of a socket has about 100 bytes at most
    sockets = {number: f"{socket_dir}/{number}.sock" for number in members}
    nodes = {
        number: aioraft_node(number, members, folder, f"--socket={sockets[number]}", *options) for number in members
    }
    for node in nodes.values():
        await stack.enter_async_context(node)
    await asyncio.gather(*(node.expect("ready") for node in nodes.values()))
    return Nodes(nodes, members, sockets)


def aioraft_node(
    number: int, members: dict[int, str], folder: pathlib.Path, *options: str, durable: bool = True
) -> Child:
    arguments = (str(number), json.dumps(members), str(folder / str(number)) if durable else "", *options)
    return Child(*program("bench_node"), *arguments, log=folder / f"{number}.log")


def etcd(keys: int, *options: str) -> Contender:
    """Three servers with these command-line options, and a client of the leader in a process of its own."""

    @contextlib.asynccontextmanager
    async def start(folder: pathlib.Path) -> AsyncIterator[Cluster]:
        async with AsyncExitStack() as stack:
            peers = stack.enter_context(reserved_addresses(3))
            clients = stack.enter_context(reserved_addresses(3))
            children = [etcd_member(number, peers, clients, folder, *options) for number in peers]
            command = (*program("etcd_client"), str(keys), *clients.values())
            client = Child(*command, log=folder / "client.log")
            for child in (*children, client):
                await stack.enter_async_context(child)
            await client.expect("ready")
            yield Cluster([client], [*children, client], data_dirs=_data_dirs(folder))

    return Contender("etcd + aetcd", start, etcd_missing, (*PUTS_AND_GETS, "lock", *TRANSACTIONS))


def etcd_member(
    number: int, peers: dict[int, str], clients: dict[int, str], folder: pathlib.Path, *options: str
) -> Child:
    """One of three servers of etcd."""
    cluster = ",".join(f"n{number}=http://{address}" for number, address in peers.items())
    return Child(
        "etcd",
        f"--name=n{number}",
        f"--data-dir={folder / str(number)}",
        f"--initial-advertise-peer-urls=http://{peers[number]}",
        f"--listen-peer-urls=http://{peers[number]}",
        f"--advertise-client-urls=http://{clients[number]}",
        f"--listen-client-urls=http://{clients[number]}",
        f"--initial-cluster={cluster}",
        "--logger=zap",
        "--log-level=error",
        *options,
        log=folder / f"{number}.log",
    )


def etcd_missing() -> str | None:
    return _dependency_check(module="aetcd", executable="etcd", package="etcd-server")()


@contextlib.asynccontextmanager
async def redis_server(folder: pathlib.Path) -> AsyncIterator[tuple[Child, str]]:
    """Run one durable server without replicas. Yields it with its address, once it has loaded its data."""
    with reserved_addresses(1) as members:
        host, port = members[1].rsplit(":", 1)
        durable = ("--appendonly", "yes", "--appendfsync", "always", "--save", "")
        command = ("redis-server", "--bind", host, "--port", port, "--dir", str(folder), *durable)
        async with Child(*command, log=folder / "1.log") as server:
            await _wait_for_redis(server, members[1], "loading:0")
            yield server, members[1]


async def _ask_redis(address: str, command: str) -> list[str]:
    """Return the lines of the answer."""
    reader, writer = await asyncio.open_connection(*address.rsplit(":", 1))
    with contextlib.closing(writer):
        writer.write(f"{command}\r\nQUIT\r\n".encode())
        return (await reader.read()).decode().splitlines()


async def _wait_for_redis(server: Child, address: str, state: str) -> None:
    while server.process.returncode is None:
        with contextlib.suppress(ConnectionError):
            if state in await _ask_redis(address, "INFO persistence"):
                return
        await asyncio.sleep(0.05)


async def _restart_redis(server: Child, address: str, folder: pathlib.Path, times: int) -> list[Start]:
    for command in "CONFIG SET auto-aof-rewrite-percentage 0", "BGREWRITEAOF":  # an earlier rewrite may still run
        await _ask_redis(address, command)
        await _wait_for_redis(server, address, "aof_rewrite_in_progress:0")
    await server.kill()
    starts = []
    for _ in range(times):
        async with redis_server(folder) as (again, at), Child(*FIRST_CALL, at, log=folder / "restart.log") as client:
            starts.append(Start(await client.expect("keys"), again.cpu_s(), client.cpu_s()))
    return starts


def redis(keys: int) -> Contender:
    return _redis_with("redis-py", "redis", keys, ALL_CALLS)


def glide(keys: int) -> Contender:
    return _redis_with("valkey-glide", "glide", keys, (*PUTS_AND_GETS, "queue"))


def saq() -> Contender:
    return _redis_with("SAQ", "saq", 0, ("submit", "add_submitted"))


def _redis_with(library: str, module: str, keys: int, kinds: Sequence[str]) -> Contender:
    @contextlib.asynccontextmanager
    async def start(folder: pathlib.Path) -> AsyncIterator[Cluster]:
        async with redis_server(folder) as (server, address):
            command = (*program(f"{module}_client"), address, str(keys))
            async with Child(*command, log=folder / "client.log") as client:
                await client.expect("ready")
                restart = functools.partial(_restart_redis, server, address, folder)
                yield Cluster([client], [server, client], server, restart)

    missing_dependency = _dependency_check(module=module, executable="redis-server", package="redis-server")
    return Contender(f"one Redis + {library}", start, missing_dependency, kinds)


def pysyncobj(keys: int) -> Contender:
    """Three nodes without batching, which is the faster setting with up to 256 calls in flight."""

    @contextlib.asynccontextmanager
    async def start(folder: pathlib.Path) -> AsyncIterator[Cluster]:
        async with AsyncExitStack() as stack:
            members = stack.enter_context(reserved_addresses(3))
            children = {}
            for number, own in members.items():
                others = [address for other, address in members.items() if other != number]
                journal = str(folder / f"{number}.journal")
                command = (*program("pysyncobj_node"), journal, str(keys), own, *others)
                child = Child(*command, log=folder / f"{number}.log")
                children[int(own.rsplit(":", 1)[1])] = await stack.enter_async_context(child)
            await asyncio.gather(*(child.expect("ready") for child in children.values()))
            leader = await agreed_leader(children.values())
            yield Cluster([children[leader]], list(children.values()))

    return Contender(
        "PySyncObj",
        start,
        _dependency_check(module="pysyncobj"),
        kinds=("put", "add", "queue"),
        alarm_text="state machine may have diverged",
    )


def _dependency_check(module: str, executable: str | None = None, package: str = "") -> Callable[[], str | None]:
    def missing_dependency() -> str | None:
        if executable is not None and shutil.which(executable) is None:
            return f"there is no {executable}: install it (apt install {package})"
        if importlib.util.find_spec(module) is None:
            return f"there is no {module}: run this benchmark with its `make` target, which installs it"
        return None

    return missing_dependency
