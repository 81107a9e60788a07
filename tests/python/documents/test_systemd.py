"""The example for systemd: the unit file is valid, and matches the behaviour of `aioraft serve`."""

from __future__ import annotations

import configparser
import pathlib
import shutil
import subprocess

import pytest

import aioraft
from aioraft._cli._command import ExitStatus as Status
from aioraft._cli._server import _serve
from aioraft._cli._server._node import DRAIN_S
from aioraft._cli._server._settings import read_settings
from tests import ROOT
from tests.support.documents import blocks

FOLDER = ROOT / "examples" / "systemd"
UNIT = FOLDER / "aioraft.service"


def service() -> configparser.SectionProxy:
    unit = configparser.ConfigParser(interpolation=None, delimiters="=")
    unit.optionxform = str  # keys keep their case
    unit.read(UNIT)
    assert unit.sections() == ["Unit", "Service", "Install"]
    return unit["Service"]


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="systemd is not installed here")
def test_systemd_accepts_the_unit(tmp_path: pathlib.Path) -> None:
    text = UNIT.read_text()
    program = service()["ExecStart"].split()[0]
    for name, changed, is_right in (
        ("right", text.replace(program, "/bin/true"), True),
        ("wrong", text.replace(program, "/bin/true").replace("UMask", "UMsk"), False),
    ):
        unit = tmp_path / f"{name}.service"
        unit.write_text(changed)
        done = subprocess.run(["systemd-analyze", "verify", unit], capture_output=True, text=True, timeout=60)
        said = [line for line in done.stderr.splitlines() if name in line]
        assert (said == []) == is_right, done


def test_a_usage_error_or_a_removal_prevents_a_restart() -> None:
    unit = service()
    assert unit["Restart"] == "on-failure"
    assert set(map(int, unit["RestartPreventExitStatus"].split())) == {Status.USAGE, Status.REMOVED}


def test_the_production_guides_service_stops_before_the_network() -> None:
    unit = configparser.ConfigParser(interpolation=None)
    unit.read_string(*blocks("docs/guide/production.md#start-the-service", "ini"))
    assert "network.target" in unit["Unit"]["After"].split()


def test_the_stop_timeout_allows_a_clean_shutdown() -> None:
    assert int(service()["TimeoutStopSec"]) > 2 * (DRAIN_S + aioraft.Config().close_timeout)


def test_the_document_installs_what_the_unit_needs(tmp_path: pathlib.Path) -> None:
    [block] = blocks("docs/advanced/serve.md", "console")
    commands = block.splitlines()
    installing = [command for command in commands if command.startswith("install ")]
    (tmp_path / "etc/systemd/system").mkdir(parents=True)
    for command in installing:
        subprocess.run(command.replace(" /etc", f" {tmp_path}/etc").split(), cwd=FOLDER, check=True, timeout=60)
    unit = service()
    program, _, _, file, *_ = unit["ExecStart"].split()
    assert (tmp_path / file[1:]).is_file()
    assert (tmp_path / "etc/systemd/system" / UNIT.name).is_file()
    folder = program.removesuffix("/bin/aioraft")
    assert [command for command in commands if command not in installing] == [
        f"python3 -m venv {folder}",
        f"{folder}/bin/pip install aioraft-*.whl 'aioraft[cli]'",
        f"useradd --system {unit['User']}",
        f"systemctl enable --now {UNIT.stem}",
    ]


def test_the_units_command_matches_its_configuration_file() -> None:
    _, command, *arguments = service()["ExecStart"].replace("%l", "app-2").split()
    assert command == _serve.COMMANDS[0].name
    assert arguments == ["--config", "/etc/aioraft/node.toml", "--name", "app-2"]
    settings = read_settings((FOLDER / "node.toml").read_text(), name="app-2")
    assert settings.node["data_dir"].startswith(f"/var/lib/{service()['StateDirectory']}/")
    assert settings.config.tls is not None
    assert settings.config.tls.cert == "/etc/aioraft/app-2.pem"
    node = aioraft.Node[None](**settings.node, config=settings.config, state_machine=Nothing())
    assert "app-2" in repr(node)


class Nothing(aioraft.StateMachine[None]):
    def apply(self, entry: aioraft.Entry) -> None:
        del entry
