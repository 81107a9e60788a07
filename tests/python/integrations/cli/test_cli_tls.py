"""The command line against a node with TLS."""

import pytest

import aioraft
from aioraft._cli._command import ExitStatus
from aioraft.objects import Counter
from tests.support.certificates import Authority
from tests.support.typed import Typed


@pytest.mark.asyncio
async def test_a_command_without_a_certificate_names_its_variables(tmp_path, capsys):
    config, objects = aioraft.Config(tls=Authority(tmp_path).tls("node")), {"hits": Counter()}
    node = aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=tmp_path / "1", objects=objects, config=config)
    async with node:
        error = await Typed(capsys)("status", "--node", node.address, status=ExitStatus.UNREACHABLE)
    assert "AIORAFT_TLS_CERT" in error
