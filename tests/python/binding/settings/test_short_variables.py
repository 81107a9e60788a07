"""`aioraft serve` applies short variables beside other settings, but never leaves an existing directory for them."""

import asyncio
import os
import pathlib

import pytest

import aioraft
from aioraft import _cli
from aioraft._cli._command import ExitStatus
from aioraft._cli._server import _node
from aioraft._cli._server._settings import read_settings

pytestmark = pytest.mark.unit

FILE = ["--config", "node.toml"]


@pytest.fixture
def serve(monkeypatch, tmp_path):
    """Return a function that gives the settings with which `aioraft serve` would start, or its exit status."""

    def stop(*arguments, **options):
        raise SystemExit(read_settings(*arguments, **options))

    def run(options, **variables):
        for name, text in variables.items():
            monkeypatch.setenv(f"AIORAFT_{name}", text)
        try:
            return _cli.main(["serve", *options])
        except SystemExit as stopped:
            return stopped.code

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(_node, "read_settings", stop)
    pathlib.Path("node.toml").write_text('[node]\nid = 1\nmembers = { 1 = "127.0.0.1:0" }\ndata_dir = "data"')
    return run


def node_in(data_dir, cluster="default"):
    return aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=data_dir, cluster=cluster, objects={})


def create(data_dir, cluster="default"):
    async def run():
        async with node_in(data_dir, cluster):
            pass

    asyncio.run(run())


@pytest.mark.parametrize(
    ("options", "variables"),
    [(FILE, {}), (["--id", "1"], {}), ([], {"SERVE_NODE_ID": "1"})],
    ids=["file", "id", "long name"],
)
def test_a_new_node_applies_them(serve, options, variables):
    settings = serve(options, DATA_DIR="volume", NODE_CA="ca", NODE_CERT="cert", NODE_KEY="key", **variables)
    assert settings.node["data_dir"] == "volume"
    assert settings.config.tls == aioraft.TLS(ca="ca", cert="cert", key="key")


@pytest.mark.parametrize(
    "variables", [{"DATA_DIR": "volume"}, {"ID": "2"}, {"NODE_CLUSTER": "shop"}, {"NAME": "a", "SEEDS": "a:1"}]
)
def test_an_existing_directory_keeps_starting(serve, variables):
    create("data")
    settings = serve(FILE, READ_TIMEOUT="3", **variables)
    assert settings.node == {"id": 1, "members": {1: "127.0.0.1:0"}, "data_dir": "data"}
    assert settings.config.read_timeout == 3


def test_a_node_that_was_created_with_them_keeps_them(serve):
    create("data", "shop")
    assert serve(FILE, NODE_CLUSTER="shop").node["cluster"] == "shop"


def test_they_apply_if_they_lead_to_the_existing_directory(serve):
    create("data")
    settings = serve(FILE, DATA_DIR=os.path.abspath("data"), MEMBERS="1=127.0.0.1:7400")
    assert settings.node["members"] == {1: "127.0.0.1:7400"}


def test_a_moved_directory_starts_in_its_new_place(serve):
    create("volume")
    pathlib.Path("data").mkdir()
    assert serve(FILE, DATA_DIR="volume").node["data_dir"] == "volume"


@pytest.mark.asyncio
async def test_the_directory_of_another_running_node_does_not_count(serve):
    async with node_in("data"):
        assert serve([*FILE, "--id", "2"], DATA_DIR="volume").node["data_dir"] == "volume"


def test_two_directories_of_one_node_are_refused(serve, capsys):
    create("data")
    create("volume")
    assert serve(FILE, DATA_DIR="volume") == ExitStatus.USAGE
    errors = capsys.readouterr().err
    assert all(os.path.abspath(name) in errors for name in ("data", "volume"))
