"""Environment variables: their names, and values that no shell has read."""

import pytest

from aioraft._binding._cluster import _env_settings
from aioraft._binding._cluster._env_settings import parse_environment
from aioraft._binding._cluster._workers._data_directory import prepare_directory
from aioraft._binding._cluster._workers._settings_from_env import read_environment

pytestmark = pytest.mark.unit


def test_a_comment_behind_a_name_draws_a_warning_and_renames_no_node():
    with pytest.warns(UserWarning, match="comment"):
        assert parse_environment({"AIORAFT_SERVE_NODE_NAME": "a # first"}) == {"node": {"name": "a # first"}}
    assert parse_environment({"AIORAFT_SERVE_NODE_NAME": "a#1"}) == {"node": {"name": "a#1"}}


TEXTS = {
    "AIORAFT_DATA_DIR": "/var/lib/shop",
    "AIORAFT_SERVE_NODE_DATA_DIR": "/var/lib/shop",
    "AIORAFT_CLIENT_SOCKET": "/run/shop",
    "AIORAFT_NAME": "shop",
    "AIORAFT_NODE_CLUSTER": "shop",
    "AIORAFT_ZONE": "east",
    "AIORAFT_SEEDS": "a:1,b",
    "AIORAFT_MEMBERS": "1=a",
    "AIORAFT_HTTP_URL": "http://a/",
}


@pytest.mark.parametrize("variable", TEXTS)
@pytest.mark.parametrize(
    ("rest", "word"),
    [
        ("  # fast disk", "comment"),
        ("# fast disk", "comment"),
        *((it, "shell") for it in ("${A}", "$A", "$(a)", "`a`")),
    ],
)
def test_what_no_shell_has_processed_draws_a_warning_and_stays_in_the_value(variable, rest, word, monkeypatch):
    monkeypatch.setattr(_env_settings, "_exists_for_any_node", lambda _path: True)
    with pytest.warns(UserWarning, match=f"{variable} .*{word}"):
        assert rest in str(parse_environment({variable: TEXTS[variable] + rest}))


def test_an_existing_directory_draws_the_warning_too(tmp_path):
    (folder := tmp_path / "raft # fast disk").mkdir()
    with pytest.warns(UserWarning, match="comment"):
        assert parse_environment({"AIORAFT_DATA_DIR": str(folder)}) == {"node": {"data_dir": str(folder)}}


def test_the_socket_of_another_node_draws_the_warning_too(monkeypatch):
    monkeypatch.setenv("AIORAFT_CONNECT", "unix:/run/app.sock # the node")
    with pytest.warns(UserWarning, match="AIORAFT_CONNECT"):
        read_environment({})


def test_the_warning_of_a_comment_behind_a_token_does_not_show_it():
    with pytest.warns(UserWarning, match="comment") as caught:
        parse_environment({"AIORAFT_SERVE_HTTP_TOKEN": "s3cret # rotated in May"})
    assert "s3cret" not in str(caught[0].message)


@pytest.mark.filterwarnings("error")
def test_values_that_mean_what_they_say_draw_no_warning():
    texts = {"ID": "1 # first", "DATA_DIR": "//host/d$/raft#2/{id}", "SERVE_HTTP_TOKEN": "a$b#c"}
    assert parse_environment({f"AIORAFT_{name}": text for name, text in texts.items()})["node"]["id"] == 1


def test_a_long_name_wins_over_a_short_one_and_that_over_a_default(monkeypatch, tmp_path):
    for name, text in {"SERVE_NODE_NAME": "long", "NAME": "", "SEEDS": "a:1", "DATA_DIR": str(tmp_path)}.items():
        monkeypatch.setenv(f"AIORAFT_{name}", text)
    node = read_environment({"data_dir": "default"}).node
    assert (node["name"], node["seeds"], str(node["data_dir"])) == ("long", ["a:1"], str(tmp_path))


@pytest.mark.parametrize("winner", ["AIORAFT_DATA_DIR", "AIORAFT_SERVE_NODE_DATA_DIR"])
def test_the_warning_about_a_new_store_names_the_variable_that_counts(winner, monkeypatch, tmp_path, caplog):
    monkeypatch.chdir(tmp_path)
    for name in ("AIORAFT_DATA_DIR", winner):
        monkeypatch.setenv(name, "aioraft-data/app")
    prepare_directory("aioraft-data/app", read_environment({}))
    assert caplog.text.count(winner) == 1


def test_the_variables_of_the_command_line_configure_no_node():
    names = ("NODE_CERT", "NODE", "CLUSTER", "TLS_CA", "TLS_CERT", "TLS_KEY", "LOCK", "TOKEN")
    assert parse_environment({f"AIORAFT_{it}": it for it in names}) == {"tls": {"cert": "NODE_CERT"}}
