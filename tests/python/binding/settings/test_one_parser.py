"""`Node.from_env`, `aioraft serve` and the other commands read the same variables in the same way.

Where a table accepts a value with which 0.5.0 starts, it has the meaning of that release, which must not change.
"""

import argparse
import contextlib
import datetime
import os
import pathlib
import re
import sys
import warnings

import pytest

import aioraft
from aioraft import _cli
from aioraft._binding._cluster._env_names import SECTIONS, check_names, misspelled_command_variables
from aioraft._binding._cluster._workers._settings_from_env import read_environment
from aioraft._cli import _local_discovery
from aioraft._cli._server._settings import read_settings, with_toml_names
from aioraft._web._token import Token

pytestmark = pytest.mark.unit

ROOT = pathlib.Path(__file__).parents[4]
BY_ID = {"ID": "1", "MEMBERS": "1=127.0.0.1:7400", "DATA_DIR": "data"}
BY_NAME = {"NAME": "a", "ADVERTISE": "a:1", "SEEDS": "a:1,b:2,c:3", "DATA_DIR": "data"}
SECRET = "a-long-secret-of-the-test"
REJECTED = "rejected"

SPELLINGS = ["{}", '"{}"', "'{}'", " {} ", "{}\r", "{}\n", '" {} "\r']
"""How a value arrives from env files that no shell has read."""


@pytest.fixture(autouse=True)
def use(monkeypatch, tmp_path):
    """Return a function that replaces our variables in the environment. It takes their names without the prefix."""

    def replace(variables):
        for name in [name for name in os.environ if name.startswith("AIORAFT_")]:
            monkeypatch.delenv(name)
        for name, text in variables.items():
            monkeypatch.setenv(f"AIORAFT_{name}", text)

    monkeypatch.chdir(tmp_path)
    replace({})
    return replace


def from_env() -> dict:
    """Return the checked arguments of the node of `Node.from_env`."""
    node = read_environment({}).node
    aioraft.Node(**node)
    return node


def serve_settings():
    return read_settings("", environment=os.environ)


def serve() -> dict:
    """Return the checked arguments of the node of `aioraft serve`."""
    settings = serve_settings()
    node = settings.node | {"config": settings.config}
    aioraft.Node(**node)
    return node


def command(*arguments: str) -> argparse.Namespace:
    return _cli._parse_arguments(list(arguments))


def outcome(read):
    try:
        return read()
    except (aioraft.ConfigError, SystemExit):
        return REJECTED


NODES = pytest.mark.parametrize("read_node", [from_env, serve])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("a:1,b:2,c:3", ["a:1", "b:2", "c:3"]),
        ("a:1, b:2 ,c:3", ["a:1", "b:2", "c:3"]),
        (",a:1,,b:2,c:3,", ["a:1", "b:2", "c:3"]),
        ("Node-1.Example:7400", ["Node-1.Example:7400"]),
        ("[fd00::1]:7400", ["[fd00::1]:7400"]),
        *((text, REJECTED) for text in (",", "a", "a:", ":1", "a:1 b:2", "fd00::1:7400", "http://a:1", "tcp://a:1")),
    ],
)
def test_all_programs_read_a_list_of_addresses_alike(use, text, expected):
    for spelling in SPELLINGS:
        typed = spelling.format(text)
        use(BY_NAME | {"SEEDS": typed, "NODE": typed})
        assert outcome(lambda: from_env()["seeds"]) == expected
        assert outcome(lambda: serve()["seeds"]) == expected
        assert outcome(lambda: command("status").nodes) == expected
        assert outcome(lambda: command("objects").nodes) == expected
        use({"CONNECT": typed})
        assert outcome(lambda: read_environment({}).addresses) == expected


@pytest.mark.parametrize("name", ["status", "objects"])
def test_a_command_accepts_quoted_addresses_and_a_trailing_comma(use, name):
    use({"NODE": '"a:1", "b:2",\r'})
    assert command(name).nodes == ["a:1", "b:2"]
    assert command(name, "--node", "c:3,").nodes == ["c:3"]


@NODES
@pytest.mark.parametrize(
    ("variable", "text", "expected"),
    [
        ("INSECURE", "true", True),
        ("INSECURE", "TRUE", True),
        ("INSECURE", "False", False),
        *(("INSECURE", text, REJECTED) for text in ("1", "yes", "None", "")),
        ("READ_TIMEOUT", "2.5", 2.5),
        ("READ_TIMEOUT", "500ms", 0.5),
        ("READ_TIMEOUT", "2 min", 120),
        ("READ_TIMEOUT", "false", None),
        ("READ_TIMEOUT", "None", None),
        *(("READ_TIMEOUT", text, REJECTED) for text in ("5m", "2S", "2,5", "true", "")),
        ("CLOSE_TIMEOUT", "None", REJECTED),
        *((name, text, REJECTED) for name in ("VOTERS", "FORGET_AFTER") for text in ("None", "false")),
        ("READ_TIMEOUT", "2 # c", 2),
        ("INSECURE", "true # c", True),
    ],
)
def test_both_nodes_read_flags_and_durations_alike(use, read_node, variable, text, expected):
    for spelling in SPELLINGS:
        use(BY_ID | {variable: spelling.format(text)})
        value = outcome(lambda: getattr(read_node()["config"], variable.lower()))
        assert (value.total_seconds() if isinstance(value, datetime.timedelta) else value) == expected


@NODES
def test_an_invalid_value_of_a_config_field_names_its_variable(use, read_node):
    use(BY_ID | {"JOIN_ONLY": "1"})
    with pytest.raises(aioraft.ConfigError, match=r"^Config\.join_only = 1: .*AIORAFT_JOIN_ONLY"):
        read_node()
    use(BY_ID | {"JOIN_ONLY": "true", "SERVE_CONFIG_JOIN_ONLY": "1"})
    with pytest.raises(aioraft.ConfigError, match="AIORAFT_SERVE_CONFIG_JOIN_ONLY"):
        read_node()


@NODES
@pytest.mark.parametrize(
    ("variables", "expected"),
    [
        ({}, 3),
        ({"SEEDS": "a:1,b:2,c:3,d:4,e:5"}, 3),
        ({"SEEDS": "b:2"}, None),  # the node only joins
        ({"SEEDS": "a:1,b:2"}, REJECTED),
        ({"BOOTSTRAP_EXPECT": "1"}, 1),
    ],
)
def test_both_nodes_have_the_default_of_bootstrap_expect(use, read_node, variables, expected):
    use(BY_NAME | variables)
    assert outcome(lambda: read_node().get("bootstrap_expect")) == expected


@pytest.mark.skipif(sys.platform == "win32", reason="no name of a directory has quotes there")
@pytest.mark.parametrize("id_text", ["1", '"1"\r', "1 # the first"])
@pytest.mark.parametrize("directory", ["data/{id}", '"data/{id}"\r', '"old"'])
def test_a_command_looks_for_the_local_node_in_the_nodes_directory(use, monkeypatch, directory, id_text):
    monkeypatch.setattr(_local_discovery, "_only_running", list)
    os.mkdir('"old"')  # a release that kept the quotes has put its data there
    use(BY_ID | {"ID": id_text, "DATA_DIR": directory})
    expected = '"old"' if "old" in directory else "data/1"
    assert _local_discovery.find_local_node() == [expected]
    assert serve()["data_dir"] == expected
    assert from_env()["data_dir"] == os.path.abspath(expected)


def test_a_command_unquotes_the_name_of_a_file_unless_that_file_exists(use):
    pathlib.Path("'odd.pem'").touch()
    use({"NODE": "a:1", "TLS_CA": '"ca.pem"\r', "TLS_CERT": "'odd.pem'", "TLS_KEY": ""})
    parsed = command("status")
    assert (parsed.tls_ca, parsed.tls_cert, parsed.tls_key) == ("ca.pem", "'odd.pem'", None)


@pytest.mark.parametrize("arguments", [["status"], ["restore", "backup", "data"]])
@pytest.mark.parametrize("typed", ['"shop"', "shop ", "shop # live", "${CLUSTER}"])
def test_a_command_keeps_the_clusters_name_as_typed_and_warns(use, capsys, arguments, typed):
    use({"NODE": "a:1", "CLUSTER": typed})
    assert command(*arguments).cluster == typed
    assert capsys.readouterr().err.count("AIORAFT_CLUSTER") == 1
    assert command(*arguments, "--cluster", "shop").cluster == "shop"
    assert capsys.readouterr().err == ""


@pytest.mark.parametrize("spelling", ['"{}"', "'{}'", '"{}"\r'])
def test_a_token_in_quotes_is_accepted_with_and_without_them(use, spelling):
    typed = spelling.format(SECRET)
    use(BY_ID | {"SERVE_HTTP_TOKEN": typed})
    token = Token(serve_settings().http.token)
    assert all(token.matches({"authorization": f"Bearer {sent}"}) for sent in (typed, SECRET))


@pytest.mark.parametrize(
    ("typed", "meant"),
    [("VOTER", "VOTERS"), ("zone", "ZONE"), ("HTTP_TOKEN", "SERVE_HTTP_TOKEN"), ("SERV_NODE_ID", "SERVE_NODE_ID")],
)
def test_a_misspelled_variable_stops_from_env_and_only_warns_in_serve(use, typed, meant):
    if sys.platform == "win32" and typed.upper() == meant:
        pytest.skip("the names of variables are not case-sensitive there")
    use(BY_ID)
    expected = serve_settings()
    use(BY_ID | {typed: SECRET})
    hint = rf"AIORAFT_{typed}\b.*did you mean AIORAFT_{meant}\?"
    with pytest.raises(aioraft.ConfigError, match=hint) as raised:
        from_env()
    with pytest.warns(UserWarning, match=hint) as caught:
        assert serve_settings() == expected
    assert SECRET not in f"{raised.value} {caught[0].message}"


def test_beside_long_names_serve_suggests_a_long_name(use):
    use({f"SERVE_NODE_{key}": text for key, text in BY_ID.items()} | {"VOTER": "3"})
    with pytest.warns(UserWarning, match="AIORAFT_SERVE_NODE_VOTERS"):
        serve()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("variables", "meant"),
    [({"SEED": "a:1"}, "SEEDS"), ({"ID": "1", "MEMBERS": "1=a:1", "DATADIR": "data"}, "AIORAFT_DATA_DIR")],
)
def test_serve_shows_a_misspelled_variable_when_it_cannot_start(use, capsys, variables, meant):
    use(variables)
    with warnings.catch_warnings(record=True, action="always") as caught:
        assert _cli.main(["serve"]) == 2
    assert meant in capsys.readouterr().err + " ".join(str(warning.message) for warning in caught)


@pytest.mark.parametrize(("typed", "meant"), [("NODES", "NODE"), ("CLUSTR", "CLUSTER"), ("TLS_CACERT", "TLS_CA")])
def test_a_command_warns_of_a_misspelled_variable(use, capsys, typed, meant):
    use({typed: SECRET})
    command("status", "--node", "a:1")
    error = capsys.readouterr().err
    assert f"did you mean AIORAFT_{meant}?" in error
    assert SECRET not in error


@NODES
@pytest.mark.parametrize("variable", ["SERVE_HTTP_PORT", "HTTP_PORT", "PORT", "SERVE_PORT", "SERVE_NODE_PORT"])
def test_a_variable_for_a_port_changes_nothing_and_warns(use, read_node, variable):
    use(BY_ID | {variable: "9000"})
    with pytest.warns(UserWarning, match=f"AIORAFT_{variable} .*LISTEN"):
        assert "listen" not in read_node()
    with warnings.catch_warnings(action="ignore"):
        assert serve_settings().http.listen == "127.0.0.1:8000"


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize("service", ["", "HTTP_", "NODE_", "SERVE_", "SERVE_HTTP_", "SERVE_NODE_", "SERVE_OBJECTS_"])
def test_the_service_links_of_kubernetes_are_harmless(use, capsys, service):
    url = "tcp://10.0.0.1:80"
    links = {"SERVICE_HOST": "10.0.0.1", "SERVICE_PORT": "80", "SERVICE_PORT_WEB": "80", "PORT": url}
    links |= {"PORT_80_TCP": url, "PORT_80_TCP_PROTO": "tcp", "PORT_80_TCP_PORT": "80", "PORT_80_TCP_ADDR": "10.0.0.1"}
    use(BY_ID)
    expected = (from_env(), serve_settings())
    use(BY_ID | {service + name: text for name, text in links.items()})
    assert (from_env(), serve_settings()) == expected
    command("status", "--node", "a:1")
    assert capsys.readouterr().err == ""


@pytest.mark.slow
@pytest.mark.filterwarnings("error")
def test_no_variable_of_our_pages_examples_or_plugin_is_reported():
    files = [*ROOT.glob("docs/**/*.md"), *ROOT.glob("examples/**/*"), *ROOT.glob("python/aioraft/testing/*.py")]
    names = set()
    for file in filter(pathlib.Path.is_file, files):
        with contextlib.suppress(UnicodeDecodeError):
            names.update(re.findall(r"\bAIORAFT_\w*[A-Z]\b", file.read_text(encoding="utf-8")))
    assert {"AIORAFT_TLS_KEY", "AIORAFT_CONNECT", "AIORAFT_TOKEN"} <= names
    environment = dict.fromkeys(names, "x")
    check_names(environment, is_strict=True)
    assert list(misspelled_command_variables(environment)) == []


@pytest.mark.parametrize("name", ["members", "seeds", "token", "voters"])
def test_an_object_may_be_named_like_a_setting(use, name):
    use(BY_ID | {f"SERVE_OBJECTS_{name.upper()}": '"Set"'})
    assert serve_settings().objects == {name: "Set"}


def error_of_file(section: str, key: str, value: str) -> str:
    """Return the error of `aioraft serve` for a valid file in which one key has this value; "" if there is none."""
    sections = {
        "node": {"id": "1", "members": '{ 1 = "127.0.0.1:7400" }', "data_dir": '"data"', "voters": "3"},
        "tls": {"ca": '"ca.pem"', "cert": '"node.pem"', "key": '"node.key"'} if section == "tls" else {},
    }
    sections.setdefault(section, {})[key] = value
    lines = [f"{name}.{key} = {text}" for name, keys in sections.items() for key, text in keys.items()]
    try:
        settings = read_settings("\n".join(lines))
        aioraft.Node(**settings.node, config=settings.config)
    except aioraft.ConfigError as error:
        return with_toml_names(error)
    return ""


@pytest.mark.parametrize("section", SECTIONS)
def test_serve_accepts_false_wherever_its_error_recommends_it(section):
    for key in SECTIONS[section]:
        if "or false" in error_of_file(section, key, "-1"):
            assert error_of_file(section, key, "false") == "", key


def test_an_error_of_serve_shows_a_value_as_it_was_typed():
    assert "'None'" in error_of_file("log", "level", '"None"')
