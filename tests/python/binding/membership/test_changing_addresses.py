"""Named nodes find each other through their seeds after they have moved (rule M10), and report a duplicate name."""

import asyncio
import contextlib
import dataclasses
import logging
import socket
import time

import pytest
import pytest_asyncio

import aioraft
from aioraft import _cli
from aioraft._binding._cluster import _startup
from aioraft._core import AdminClient
from aioraft.testing import TEST_CONFIG
from tests.support.certificates import Authority
from tests.support.machines import Adder
from tests.support.processes import DEADLINE_S, reserved_addresses
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.processes, pytest.mark.slow]


class Machines:
    """Runs named nodes at any of twelve addresses, which the tests refer to by their positions."""

    def __init__(self, folder, addresses):
        self.addresses = addresses
        self._folder = folder
        self._nodes = []

    def node(self, name, place, seeds, **settings):
        defaults = {"advertise": self.addresses[place], "data_dir": self._folder / name, "config": TEST_CONFIG}
        seeds = [self.addresses[seed] if isinstance(seed, int) else seed for seed in seeds]
        node = aioraft.Node.join(name=name, seeds=seeds, state_machine=Adder(), **defaults | settings)
        self._nodes.append(node)
        return node

    async def start(self, places, seeds, **settings):
        """`places` has the position of each node's address, by its name."""
        nodes = [self.node(name, place, seeds, **settings) for name, place in places.items()]
        async with asyncio.timeout(DEADLINE_S):
            await asyncio.gather(*(node.start() for node in nodes))
            await asyncio.gather(*(node.ready(timeout=None) for node in nodes))
        return nodes

    async def aclose(self):
        while self._nodes:
            await self._nodes.pop().aclose()


@pytest_asyncio.fixture
async def machines(tmp_path):
    with reserved_addresses(12) as addresses:
        async with contextlib.aclosing(Machines(tmp_path, list(addresses.values()))) as machines:
            yield machines


def voters(node):
    return {member.metadata.get("name"): member.address for member in node.members().values() if member.votes}


async def bootstrap(machines, **settings):
    nodes = await machines.start({"a": 0, "b": 1, "c": 2}, [0, 1, 2], **settings)
    await until(lambda: all(voters(node).keys() == {"a", "b", "c"} for node in nodes), "all names are in the log")
    await nodes[0].propose(b"7")
    return nodes


async def assert_recorded(machines, nodes, places):
    expected = {name: machines.addresses[place] for name, place in places.items()}
    await until(lambda: all(expected.items() <= voters(node).items() for node in nodes), "the new addresses")
    assert await nodes[-1].propose(b"0") == 7


@pytest.mark.parametrize(
    ("places", "seeds"),
    [
        pytest.param({"a": 3, "b": 4, "c": 5}, [4, 5, 3], id="new"),
        pytest.param({"a": 1, "b": 2, "c": 0}, [0, 1, 2], id="swapped"),
        pytest.param({"a": 3, "b": 4}, [5, 3, 4], id="only a quorum"),
    ],
)
async def test_all_members_restart_at_other_addresses(machines, places, seeds):
    await bootstrap(machines)
    await machines.aclose()
    await assert_recorded(machines, await machines.start(places, seeds), places)


async def test_a_member_that_was_away_finds_the_members_that_have_replaced_all_it_knew(machines):
    first, second, away = await bootstrap(machines)
    await away.aclose()
    joined = await machines.start({"d": 3, "e": 4, "f": 5}, [0], bootstrap_expect=None)
    await until(lambda: len(voters(joined[0])) == 6, "the new members vote")
    for node in (first, second):
        await joined[0].remove(node.id)
    await machines.aclose()

    nodes = await machines.start({"d": 6, "e": 7, "f": 8}, [7, 8, 6])
    nodes += await machines.start({"c": 9}, [7, 8, 6])
    await assert_recorded(machines, nodes, {"c": 9, "d": 6, "e": 7, "f": 8})


async def test_seeds_that_lead_to_another_cluster_or_program_are_skipped(machines):
    await bootstrap(machines)
    await machines.aclose()
    # These have the cluster's name or not, and the IDs of its first member. They are where its members were.
    strangers = await machines.start({"same name": 0}, [0], bootstrap_expect=1)
    strangers += await machines.start({"other name": 1}, [1], bootstrap_expect=1, cluster="other")
    host, _, port = machines.addresses[2].rpartition(":")
    with socket.create_server((host, int(port))):
        places = {"a": 3, "b": 4, "c": 5}
        await assert_recorded(machines, await machines.start(places, [0, 1, 2, 5, 4, 3]), places)
    for stranger in strangers:
        assert (len(stranger.members()), await stranger.propose(b"0")) == (1, 0)


async def test_a_client_skips_another_cluster_at_the_former_address_of_a_member(machines, caplog):
    await bootstrap(machines)
    async with aioraft.connect([machines.addresses[at] for at in (0, 3)], config=TEST_CONFIG) as client:
        assert await client.propose(b"0") == 7
        await machines.aclose()
        [stranger] = await machines.start({"same name": 1}, [1], bootstrap_expect=1)
        await until(lambda: "not in the cluster that this client has used" in caplog.text, "the stranger is skipped")
        await machines.start({"a": 3, "b": 4, "c": 5}, [3, 4, 5])
        assert await client.propose(b"1") == 8
    assert await stranger.propose(b"0") == 0


async def test_a_healthy_cluster_does_not_search(machines):
    """A seed that only members would dial shows each search."""
    connections = []
    host, _, port = machines.addresses[3].rpartition(":")
    await bootstrap(machines)
    await machines.aclose()
    async with await asyncio.start_server(lambda _, writer: connections.append(writer.close()), host, int(port)):
        seeds = [0, 1, 2, 3]
        config = dataclasses.replace(TEST_CONFIG, election_timeout=1)
        nodes = await machines.start({"a": 0, "b": 1, "c": 2}, seeds, config=config)
        await nodes.pop().aclose()
        await asyncio.sleep(3)
        assert not connections
        await nodes.pop().aclose()
        await until(lambda: connections, "a search without a quorum")


@pytest.mark.parametrize("names_old_host", [True, False])
async def test_with_tls_a_member_is_accepted_only_with_a_certificate_for_its_recorded_host(
    machines, tmp_path, caplog, names_old_host
):
    authority = Authority(tmp_path)

    def config(*hosts):
        tls = authority.tls("-".join(hosts), host=hosts[0], other_hosts=hosts[1:])
        return dataclasses.replace(TEST_CONFIG, tls=tls)

    await bootstrap(machines, config=config("127.0.0.1"))
    await machines.aclose()
    machines.addresses[3:6] = [address.replace("127.0.0.1", "127.0.0.2") for address in machines.addresses[3:6]]
    places = {"a": 3, "b": 4, "c": 5}
    seeds = [6, 7, 8, 3, 4, 5]  # the first three count as hosts of the initial members
    if names_old_host:
        nodes = await machines.start(places, seeds, config=config("127.0.0.2", "127.0.0.1"))
        await assert_recorded(machines, nodes, places)
        return
    # The dialer must make this check too, so only the acceptor's certificate lacks the old host.
    dialer = machines.node("a", 3, seeds, config=config("127.0.0.2", "127.0.0.1"))
    acceptor = machines.node("b", 4, [6, 7, 8], config=config("127.0.0.2"))
    starting = asyncio.gather(dialer.start(), acceptor.start(), return_exceptions=True)
    await until(lambda: "refused to connect to node 2: the certificate of node 2 is for" in caplog.text, "a refusal")
    assert not any(peer.connected for peer in dialer.status().peers)
    await machines.aclose()
    await starting


# One name for several nodes


def resolving(name, addresses):
    """Return a `getaddrinfo` for which `name` stands for these addresses, each with its own port."""
    endpoints = [address.rpartition(":") for address in addresses]
    found = [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (host, int(port))) for host, _, port in endpoints]
    real = socket.getaddrinfo
    return lambda host, *arguments, **options: found if host == name else real(host, *arguments, **options)


async def test_a_command_chooses_the_node_of_a_name_that_has_a_leader(machines, monkeypatch, capsys, caplog):
    caplog.set_level(logging.INFO)
    [leader] = await machines.start({"a": 0}, [0], bootstrap_expect=1)
    forming = machines.node("b", 1, [1, 5, 6])
    starting = asyncio.ensure_future(forming.start())
    await until(lambda: "cannot reach node" in caplog.text, "the other node listens")
    monkeypatch.setattr(socket, "getaddrinfo", resolving("all.invalid", [machines.addresses[at] for at in (2, 1, 0)]))
    assert await asyncio.to_thread(_cli.main, ["status", "--node", "all.invalid:7400"]) == 0
    assert leader.address in capsys.readouterr().out
    await forming.aclose()
    await asyncio.gather(starting, return_exceptions=True)


async def test_a_drain_warns_of_a_name_for_several_machines(machines, monkeypatch, capsys):
    monkeypatch.setattr(socket, "getaddrinfo", resolving("localhost", machines.addresses[:2]))
    _cli.main(
        ["drain", "--cancel", "--timeout", "0.1", "--node", machines.addresses[0].replace("127.0.0.1", "localhost")]
    )
    assert "stands for several machines" in capsys.readouterr().err


async def test_with_tls_a_new_node_asks_every_address_of_its_seed(machines, tmp_path, monkeypatch):
    config = dataclasses.replace(TEST_CONFIG, tls=Authority(tmp_path).tls("all", other_hosts=["all.invalid"]))
    await machines.start({"a": 0}, [0], bootstrap_expect=1, config=config)
    monkeypatch.setattr(socket, "getaddrinfo", resolving("all.invalid", [machines.addresses[at] for at in (2, 0)]))
    [joined] = await machines.start({"b": 1}, ["all.invalid:7400"], config=config)
    assert len(joined.members()) == 2


async def test_a_new_node_waits_for_a_slow_lookup_of_its_seed(machines, monkeypatch):
    await machines.start({"a": 0}, [0], bootstrap_expect=1)
    getaddrinfo = resolving("all.invalid", [machines.addresses[at] for at in (2, 0)])

    def slow_getaddrinfo(host, *arguments):
        if host == "all.invalid":
            time.sleep(1.2)
        return getaddrinfo(host, *arguments)

    monkeypatch.setattr(_startup, "_JOIN_TIMEOUT_S", 1)
    monkeypatch.setattr(socket, "getaddrinfo", slow_getaddrinfo)
    [joined] = await machines.start({"b": 1}, ["all.invalid:7400"])
    assert len(joined.members()) == 2


async def test_a_lookup_that_hangs_does_not_delay_the_other_seeds(machines, monkeypatch):
    await machines.start({"a": 0}, [0], bootstrap_expect=1)
    resolve = _startup.runtime.resolve

    async def hanging_resolve(host, *arguments):
        return await (asyncio.Event().wait() if host == "hangs.invalid" else resolve(host, *arguments))

    monkeypatch.setattr(_startup.runtime, "resolve", hanging_resolve)
    [joined] = await machines.start({"b": 1}, [0, "hangs.invalid:7400"], bootstrap_expect=1)
    assert len(joined.members()) == 2


# Messages and defaults


async def test_both_nodes_and_the_status_report_a_duplicate_name(machines, tmp_path, caplog, monkeypatch):
    monkeypatch.setattr(_startup, "_WARN_EVERY", 1)
    nodes = await bootstrap(machines)
    # It asks only a third node, so the member and the status learn of it through that one.
    copy = machines.node("c", 3, [1], data_dir=tmp_path / "copy")
    starting = asyncio.ensure_future(copy.start())

    def logged(text):
        return [record for record in caplog.records if text in record.message and record.levelno == logging.WARNING]

    async def trouble():
        status = await asyncio.to_thread(AdminClient(machines.addresses[0], cluster="default").status, DEADLINE_S)
        return status["trouble"] or ""

    await until(lambda: logged("claims the name") and logged("runs under the name"), "both warnings")
    assert {record.aioraft["node"] for record in logged("claims the name")} == {nodes[2].id}
    assert machines.addresses[3] in await trouble()

    await nodes[2].aclose()
    await asyncio.wait_for(starting, DEADLINE_S)
    await until(
        lambda: voters(nodes[0])["c"] == machines.addresses[3] and len(nodes[0].members()) == 3, "a replacement"
    )
    assert "claims the name" not in await trouble()


@pytest.mark.parametrize(
    ("first_seed", "advice"), [("localhost:{port}", "set advertise to localhost:"), (4, "only nodes that advertise")]
)
async def test_a_node_that_advertises_no_seed_says_why_it_does_not_bootstrap(
    machines, caplog, monkeypatch, first_seed, advice
):
    monkeypatch.setattr(_startup, "_WARN_EVERY", 0)
    if isinstance(first_seed, str):
        first_seed = first_seed.format(port=machines.addresses[0].rpartition(":")[2])
    node = machines.node("a", 0, [first_seed, 1, 2])
    starting = asyncio.ensure_future(node.start())
    await until(lambda: advice in caplog.text, "the cause")
    await node.aclose()
    await asyncio.gather(starting, return_exceptions=True)


@pytest.mark.parametrize(
    ("ips", "listen", "advertised"),
    [
        (["fd00::2", "10.0.0.2"], None, "10.0.0.2:7400"),
        (["127.0.1.1", "::1", "fe80::2", "fd00::2"], "[::]:7401", "[fd00::2]:7401"),
        (["fd00::2"], "0.0.0.0:7400", None),
    ],
)
async def test_the_default_address_is_one_that_other_machines_can_reach(monkeypatch, ips, listen, advertised):
    def getaddrinfo(_host, port, family, *_):
        fitting = [ip for ip in ips if (":" in ip) == (family == socket.AF_INET6)]
        return [(family, socket.SOCK_STREAM, 6, "", (ip, port, 0, 0) if ":" in ip else (ip, port)) for ip in fitting]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    with contextlib.nullcontext() if advertised else pytest.raises(aioraft.ConfigError, match="advertise"):
        assert _startup._address_of_this_host("all.invalid:7400", listen) == advertised
