"""Invalid arguments of Node are refused before anything is opened."""

from __future__ import annotations

import socket
from typing import Any

import pytest

import aioraft
from aioraft._binding._errors import safe_repr
from tests.support.machines import Adder
from tests.support.single_nodes import node

pytestmark = pytest.mark.unit


class NotShown:
    def __repr__(self) -> str:
        raise RuntimeError("no repr")


@pytest.mark.parametrize(
    "address",
    [
        "10.0.0.1:7400",
        "node-1.example:7400",
        "localhost:1",
        "my_host:7400",
        "[::1]:7400",
        "[fe80::1%eth0]:7400",
        "a.b.:9",
    ],
)
def test_good_addresses(address: str) -> None:
    node(members={1: address})


@pytest.mark.parametrize(
    ("address", "says"),
    [
        ("10.0.0.1", "has no port"),
        ("10.0.0.1:", "from 1 to 65535"),
        ("10.0.0.1:65536", "from 1 to 65535"),
        ("10.0.0.1:-1", "from 1 to 65535"),
        ("10.0.0.1:７", "from 1 to 65535"),  # noqa: RUF001
        ("10.0.0.256:7400", "neither an IP address"),
        ("10.0.0:7400", "neither an IP address"),
        (":7400", "neither an IP address"),
        ("http://a:7400", 'a scheme or a path: it must be "host:port"'),
        ("a b:7400", "neither an IP address"),
        ("-a:7400", "neither an IP address"),
        ("a..b:7400", "neither an IP address"),
        ("host:7400/path", "a scheme or a path"),
        ("a:b:7400", "neither an IP address nor a host name"),
        ("10.0.0.1:" + "9" * 5000, "from 1 to 65535"),
        ("0.0.0.0:7400", r"no other node can dial it; .* listen=\"0\.0\.0\.0:7400\""),
        ("[::]:7400", "no other node can dial it"),
        ("[::ffff:0.0.0.0]:7400", "no other node can dial it"),
        ("224.0.0.1:7400", "a multicast or broadcast address"),
        ("255.255.255.255:7400", "a multicast or broadcast address"),
        ("[ff02::1]:7400", "a multicast or broadcast address"),
        ("::1:7400", r"brackets, such as \"\[::1\]:7400\""),
        ("[10.0.0.1]:7400", "must be an IPv6 address"),
        (7400, "host:port"),
        (("10.0.0.1", 7400), "host:port"),
    ],
    ids=safe_repr,
)
def test_bad_addresses(address: Any, says: str) -> None:
    with pytest.raises(aioraft.ConfigError, match=says) as caught:
        node(members={1: address})
    assert str(caught.value).startswith(f"members[1] = {address!r}"[:200])
    with pytest.raises(aioraft.ConfigError, match=says) as caught:
        node(advertise=address)
    assert str(caught.value).startswith(f"advertise = {address!r}"[:200])


def test_a_node_alone_may_leave_its_port_to_the_system() -> None:
    node(members={1: "127.0.0.1:0"})
    with pytest.raises(aioraft.ConfigError, match=r"members\[1\] = '127\.0\.0\.1:0': .* from 1 to 65535"):
        node(members={1: "127.0.0.1:0", 2: "127.0.0.1:7402"})


def test_all_addresses_and_any_port_can_be_listened_on() -> None:
    node(listen="0.0.0.0:7400")
    node(listen="[::]:0")


def test_members_are_not_empty() -> None:
    with pytest.raises(aioraft.ConfigError, match=r'^members = {} is empty: .* \(id = 1\), such as {1: "10\.0\.0\.1'):
        node(members={})


def test_a_member_id_given_as_a_string_is_refused_with_a_hint() -> None:
    with pytest.raises(aioraft.ConfigError, match=r"^a key of members = '1': .*; '1' is a string: give the number 1$"):
        node(members={"1": "127.0.0.1:7401"})


@pytest.mark.parametrize(
    "bad", [0, -1, 2**63, 10**5000, "1", "x" * 1000, 1.0, True, None, (1,), NotShown()], ids=safe_repr
)
def test_ids(bad: Any) -> None:
    with pytest.raises(aioraft.ConfigError, match=r"^id = "):
        node(id=bad)
    with pytest.raises(aioraft.ConfigError, match="a key of members"):
        node(id=2, members={bad: "127.0.0.1:7401", 2: "127.0.0.1:7402"})


def test_the_nodes_own_id_must_be_in_members() -> None:
    with pytest.raises(aioraft.ConfigError, match=r"id = 4 is not in members, which has \[1, 2, 3\]"):
        node(id=4)


@pytest.mark.parametrize("twin", ["Host.:7400", "host:7400"])
def test_two_members_cannot_share_an_address(twin: str) -> None:
    with pytest.raises(aioraft.ConfigError, match=r"members\[2\] = .* is the address of member 1"):
        node(members={1: "host:7400", 2: twin})


@pytest.mark.parametrize(
    ("argument", "bad"),
    [
        ("members", ["127.0.0.1:7401"]),
        ("cluster", ""),
        ("cluster", "x" * 256),
        ("cluster", "\ud800"),
        ("data_dir", "\udcff"),
        ("data_dir", "a\0b"),
        ("config", 10**5000),
        ("members", {1: 10**5000}),
        ("cluster", None),
        ("data_dir", ""),
        ("data_dir", 7),
        ("data_dir", b"data"),
        ("listen", "127.0.0.1"),
        ("listen", 7400),
        ("advertise", "127.0.0.1:0"),
        ("config", {"insecure": True}),
        ("state_machine", dict),
        pytest.param("state_machine", object(), id="state_machine-object"),  # its repr differs from run to run
    ],
    ids=safe_repr,
)
def test_other_arguments(argument: str, bad: Any) -> None:
    with pytest.raises(aioraft.ConfigError, match=rf"^{argument}(\[1\])? = ") as caught:
        node(**{argument: bad})
    assert len(str(caught.value)) < 500


def test_sockets_are_checked() -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as datagrams, pytest.raises(aioraft.ConfigError, match="TCP"):
        node(listen=datagrams)
    with socket.socket() as unbound, pytest.raises(aioraft.ConfigError, match="bind the socket first"):
        node(listen=unbound)
    with pytest.raises(aioraft.ConfigError, match="closed"):
        node(listen=unbound)


def test_a_refused_argument_leaves_the_state_machine_free() -> None:
    machine = Adder()
    with pytest.raises(aioraft.ConfigError, match="cluster"):
        node(state_machine=machine, cluster="")
    node(state_machine=machine)
