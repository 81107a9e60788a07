"""Where a node listens: by default, on no address that other machines can reach."""

from __future__ import annotations

import socket
import sys

import pytest

import aioraft
from aioraft._binding._cluster._startup import bind

pytestmark = [pytest.mark.asyncio, pytest.mark.unit]


@pytest.mark.parametrize("listen", ["127.0.0.1:0", "localhost:0", "127.0.0.2:0"])
async def test_loopback_is_allowed_without_insecure(listen: str) -> None:
    if sys.platform == "darwin" and listen.startswith("127.0.0.2"):
        pytest.skip("macOS has the first address of loopback only")
    with await bind(listen, insecure=False) as bound:
        assert bound.getsockname()[1] > 0


async def test_an_address_that_other_machines_can_reach_needs_insecure() -> None:
    with pytest.raises(aioraft.ConfigError, match=r"listen = '0\.0\.0\.0:0' is 0\.0\.0\.0, which other machines can"):
        await bind("0.0.0.0:0", insecure=False)
    with socket.socket() as everywhere:
        everywhere.bind(("0.0.0.0", 0))
        with pytest.raises(aioraft.ConfigError, match="other machines can reach"):
            await bind(everywhere, insecure=False)
        assert await bind(everywhere, insecure=True) is everywhere
    with await bind("0.0.0.0:0", insecure=True) as bound:
        assert bound.getsockname()[0] == "0.0.0.0"


@pytest.mark.slow
async def test_a_taken_port_is_a_config_error() -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        listen = f"127.0.0.1:{taken.getsockname()[1]}"
        with pytest.raises(aioraft.ConfigError, match=rf"listen = '{listen}': cannot be bound") as caught:
            await bind(listen, insecure=False)
    assert isinstance(caught.value.__cause__, OSError)


def resolve_to(monkeypatch: pytest.MonkeyPatch, port: int, *addresses: tuple[int, str]) -> None:
    found = [(family, socket.SOCK_STREAM, 0, "", (host, port)) for family, host in addresses]
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_: found)


async def test_an_address_of_a_family_that_the_kernel_lacks_is_skipped(monkeypatch: pytest.MonkeyPatch) -> None:
    resolve_to(monkeypatch, 0, (255, "::1"), (socket.AF_INET, "127.0.0.1"))
    with await bind("localhost:0", insecure=False) as bound:
        assert bound.getsockname()[0] == "127.0.0.1"


async def test_binding_a_name_fails_if_its_first_address_is_in_use(monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        resolve_to(monkeypatch, port, (socket.AF_INET, "127.0.0.1"), (socket.AF_INET, "127.0.0.2"))
        with pytest.raises(aioraft.ConfigError, match="listens there"):
            await bind(f"localhost:{port}", insecure=False)


async def test_a_name_that_does_not_resolve() -> None:
    with pytest.raises(aioraft.ConfigError, match=r"no-such-host\.invalid:7400': the name cannot be resolved"):
        await bind("no-such-host.invalid:7400", insecure=False)
