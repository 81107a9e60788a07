"""The checks at a fixture's teardown do not do for real what a test has mocked, and stay off the network."""

import contextlib
import os
import socket
import sys
import types
from unittest import mock

import pytest

import aioraft
from aioraft.objects import Local
from aioraft.testing import Cluster
from tests.support.simulations import Stock, simulate
from tests.support.virtual_time import run_in_virtual_time

SENT = []
THIS_MODULE = sys.modules[__name__]
APPLIED = 0
IS_MUTED = False


def send(text):
    SENT.append(text)


class Mailer:
    def deliver(self, text):
        gateway.post(text)


gateway = types.ModuleType("gateway")
gateway.post = send
MAILER = Mailer()


def announce(text):
    global APPLIED  # the code's own assignment is no patch
    APPLIED += 1
    if not IS_MUTED and not os.environ.get("SHOP_QUIET"):
        MAILER.deliver(text)


class Proxy:
    @property
    def __dict__(self):
        raise RuntimeError("working outside of a request")


REQUEST = Proxy()


class Announces(Stock):
    def note(self, item, change):
        announce(item)

    def current_request(self):
        return REQUEST


class AnnouncingObject(aioraft.Replicated):
    names: Local[list[str]]

    @aioraft.command
    def sell(self) -> None:
        announce("bolt")


PATCHES = {
    "announce": lambda: mock.patch.object(THIS_MODULE, "announce"),
    "IS_MUTED": lambda: mock.patch.object(THIS_MODULE, "IS_MUTED", True),
    "MAILER": lambda: mock.patch.object(THIS_MODULE, "MAILER"),
    "deliver": lambda: mock.patch.object(MAILER, "deliver"),
    "post": lambda: mock.patch.object(gateway, "post"),
    "note": lambda: mock.patch.object(Announces, "note"),
    "SHOP_QUIET": lambda: mock.patch.dict(os.environ, SHOP_QUIET="1"),
}


@pytest.fixture(autouse=True)
def nothing_sent_yet():
    SENT.clear()


def checks_of(factory=None, around_command=contextlib.nullcontext, **settings):
    cluster = Cluster(3, factory, **settings)
    checks = cluster._aioraft_defer_findings()

    async def body():
        async with cluster:
            with around_command():
                node = cluster.nodes[0]
                await (node.propose(b'["bolt", 1]') if factory else node.objects["shop"].sell())
                await cluster.wait_agreement()

    run_in_virtual_time(body, {})
    return checks


@pytest.mark.parametrize("name", PATCHES)
@pytest.mark.parametrize("scope", ["cluster", "command"])
def test_a_cluster_is_not_checked_once_its_mock_is_gone(name, scope):
    if scope == "cluster":
        with PATCHES[name]():
            checks = checks_of(Announces)
    else:
        checks = checks_of(Announces, PATCHES[name])
    [found] = checks()
    assert (found.is_note, f"has patched {name}," in found.text, SENT) == (True, True, [])


def test_the_mocks_of_an_object_count_too():
    [found] = checks_of(objects={"shop": AnnouncingObject()}, around_command=PATCHES["post"])()
    assert (found.is_note, SENT) == (True, [])


def test_a_cluster_is_checked_while_its_mock_is_in_place():
    with PATCHES["post"]() as post:
        checks = checks_of(Announces)
        calls = post.call_count
        assert checks() == []
    assert (post.call_count > calls, SENT) == (True, [])


@pytest.mark.slow
def test_a_simulation_is_not_replayed_once_its_mock_is_gone():
    with PATCHES["post"]():
        simulation = simulate(Announces)
    [found] = simulation._aioraft_findings_at_teardown()
    assert (found.is_note, "has patched post," in found.text, SENT) == (True, True, [])


@pytest.fixture
def listener():
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.setblocking(False)
        yield server
        with pytest.raises(BlockingIOError):
            server.accept()
    assert "connect" not in vars(socket.socket)


def calling_out(listener, is_enabled):
    class CallsOut(Stock):
        def note(self, item, change):
            with contextlib.suppress(Exception):
                if is_enabled():
                    socket.create_connection(listener.getsockname()).close()

    return CallsOut


def test_a_variation_that_turns_on_a_network_call_leads_to_a_note(listener, monkeypatch):
    monkeypatch.setenv("SHOP_DRY_RUN", "1")
    simulation = simulate(calling_out(listener, lambda: not os.getenv("SHOP_DRY_RUN")))
    [found] = simulation._aioraft_findings_at_teardown()
    assert (found.is_note, "would use the network" in found.text) == (True, True)


def test_a_new_instance_that_would_use_the_network_leads_to_a_note(listener):
    switches = []
    checks = checks_of(calling_out(listener, lambda: switches))
    switches.append("on")
    [found] = checks()
    assert (found.is_note, "would use the network" in found.text) == (True, True)
