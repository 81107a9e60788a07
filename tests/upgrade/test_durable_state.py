"""A state machine with `make_durable` beside the former release, which ignores that method (rules D5, R1)."""

import os
import pathlib

import pytest

from processes import reserved_addresses
from releases import beside_format_2
from sqlite_node import running


@beside_format_2
@pytest.mark.asyncio
async def test_the_former_release_takes_an_export_and_refuses_a_bookmark(
    tmp_path: pathlib.Path, capfd: pytest.CaptureFixture[str]
) -> None:
    former, log_bytes = os.environ["AIORAFT_FORMER"], 4 << 20
    with reserved_addresses(2) as addresses:
        seed = addresses[1]
        async with running(tmp_path / "first", seed, seed, log_bytes) as first:
            assert (await first.ask("20"))["snapshot"] == 0
            async with running(tmp_path / "second", addresses[2], seed, log_bytes, former) as second:
                assert (await second.ask("1"))["restore"] == 1
                assert (await second.ask("checksum"))["checksum"] == (await first.ask("checksum"))["checksum"]
        async with running(tmp_path / "first", seed, seed, log_bytes, former) as first:
            with pytest.raises(EOFError):
                await first.ask("0")
        assert "newer" in capfd.readouterr().err
