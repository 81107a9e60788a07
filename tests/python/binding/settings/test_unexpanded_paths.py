"""Paths that no shell has expanded: `~` is the home directory, `$NAME` is refused, and what exists is still used."""

import pathlib

import pytest

import aioraft
from aioraft import _cli
from aioraft._binding._cluster._env_settings import local_data_dir
from aioraft._binding._cluster._workers._settings_from_env import read_environment
from aioraft._cli._server._settings import read_settings
from aioraft._patroni._node import Settings
from aioraft.sqlite._database._migrations._loading import load_migrations

pytestmark = pytest.mark.unit

MEMBERS = {1: "127.0.0.1:7401"}


@pytest.fixture(autouse=True)
def home(monkeypatch, tmp_path):
    for name in ("home", "work"):
        (tmp_path / name).mkdir()
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.setenv("USERPROFILE", str(tmp_path / "home"))
    monkeypatch.chdir(tmp_path / "work")
    return tmp_path / "home"


def of_node(path):
    return aioraft.Node(id=1, members=MEMBERS, data_dir=path, objects={})._aioraft_data_dir


def of_from_env(path):
    return of_node(read_environment({"data_dir": path}).data_dir)


def of_serve(path):
    return of_node(read_settings(f"[node]\ndata_dir = '{path}'", id=1).node["data_dir"])


def of_patroni(path):
    return str(pathlib.Path(of_node(Settings.read({"self_addr": "127.0.0.1:1", "data_dir": path}).data_dir)).parent)


READERS = pytest.mark.parametrize("read", [of_node, of_from_env, of_serve, of_patroni])


@READERS
def test_a_new_data_directory_is_in_the_home_directory(read, home):
    pathlib.Path("~/another").mkdir(parents=True)
    assert read("~/data") == str(home / "data")


@READERS
def test_a_data_directory_in_a_folder_called_tilde_is_still_used(read, home):
    (home / "data").mkdir()
    (existing := pathlib.Path("~/data").absolute()).mkdir(parents=True)
    (existing / "127.0.0.1:1.aioraft").mkdir()
    with pytest.warns(UserWarning, match="move it to"):
        assert read("~/data") == str(existing)


@READERS
@pytest.mark.parametrize("path", ["$STATE/data", "data/${POD}", "data-$(hostname)", "`pwd`/data", "~no-such-user/data"])
def test_no_data_directory_is_created_under_an_unexpanded_name(read, path):
    with pytest.raises(aioraft.ConfigError, match="plain path"):
        read(path)


@READERS
@pytest.mark.parametrize("path", ["${POD}", "${POD}/new", "price$", "$1", "a/~/b", "data~"])
def test_existing_and_harmless_names_are_taken_as_they_are(read, path):
    pathlib.Path("${POD}").mkdir()
    assert read(path) == str(pathlib.Path(path).absolute())


def test_the_variable_is_expanded_for_nodes_and_commands(monkeypatch, home):
    monkeypatch.setenv("AIORAFT_DATA_DIR", "~/data")
    assert read_environment({}).data_dir == local_data_dir({"AIORAFT_DATA_DIR": "~/data"}) == str(home / "data")


def test_a_comment_behind_the_variable_is_refused_unless_that_directory_exists():
    variables = {"AIORAFT_ID": "1", "AIORAFT_DATA_DIR": "data-{id} # fast disk"}
    with pytest.raises(aioraft.ConfigError, match="comment"):
        read_settings("", environment=variables)
    pathlib.Path("data-1 # fast disk").mkdir()
    with pytest.warns(UserWarning, match="comment"):
        assert read_settings("", environment=variables).node["data_dir"] == "data-1 # fast disk"


def test_other_settings_are_expanded_too(monkeypatch, home):
    assert pathlib.Path(aioraft.TLS(ca="~/ca.pem").ca) == home / "ca.pem"
    (home / "migrations").mkdir()
    (home / "migrations" / "001_users.sql").write_text("CREATE TABLE users (name TEXT)")
    assert len(load_migrations("~/migrations").migrations) == 1
    monkeypatch.setenv("HOME", "/home/me")
    assert read_environment({"client_socket": "~/app.sock"}).addresses == ["unix:/home/me/app.sock"]


def test_the_paths_of_commands_are_expanded_too(home, capsys):
    arguments = _cli._parse_arguments(["recover", "~/data", "--copy=~/old"])
    assert [pathlib.Path(arguments.data_dir), pathlib.Path(arguments.copy)] == [home / "data", home / "old"]
    with pytest.raises(SystemExit):
        _cli._parse_arguments(["restore", "shop.backup", "${STATE}/data"])
    assert "plain path" in capsys.readouterr().err
