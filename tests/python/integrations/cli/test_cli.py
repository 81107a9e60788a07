"""The command `aioraft`: behaviour that all its subcommands share."""

from __future__ import annotations

import argparse
import contextlib
import dataclasses
import functools
import io
import os
import pathlib
import re
import shutil
import signal
import subprocess
import sys
from typing import is_typeddict

import pytest

import aioraft
from aioraft import _cli
from aioraft._cli._cluster import _clients, _members
from aioraft._cli._command import CommandError
from aioraft._cli._command import ExitStatus as Status
from aioraft._cli._disk import _data_dir
from tests.support.command_line import command
from tests.support.documents import text_of

PAGES = ("docs/operations/running.md", "docs/operations/recovery.md", "docs/reference/cli.md")


shared_parser = functools.cache(_cli._parser)


def help_of(*arguments: str) -> str:
    """Return what `--help` prints, without starting a process."""
    with contextlib.redirect_stdout(io.StringIO()) as said, pytest.raises(SystemExit) as ended:
        shared_parser().parse_args([*arguments, "--help"])
    assert not ended.value.code
    return said.getvalue()


@pytest.mark.slow
def test_the_aioraft_script_is_installed() -> None:
    script = pathlib.Path(sys.executable).with_name("aioraft")
    done = subprocess.run([script, "--version"], capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stdout) == (0, f"aioraft {aioraft.__version__}\n")


@pytest.mark.slow
def test_each_help_and_the_documentation_say_what_the_exit_statuses_mean() -> None:
    documented = "".join(map(text_of, PAGES))
    helps = [help_of(), *(help_of(it.name) for it in _cli.commands())]
    for said in helps:
        for status in Status:
            assert f" {status.value} {status.meaning} " in f"{' '.join(said.split())} "
        assert max(map(len, said.splitlines())) <= 80
    for status in Status:
        assert f"| {status.value} | {status.meaning} |" in documented
    for it in _cli.commands():
        assert it.name in helps[0]
        assert f"aioraft {it.name}" in documented


def test_a_command_is_found_without_loading_the_other_command_modules() -> None:
    everything = [it.name for it in _cli.commands()]
    for module, names in _cli.MODULES.items():
        for name in names:
            assert tuple(it.name for it in _cli.commands([name, "--help"])) == names, module
    assert everything == [name for names in _cli.MODULES.values() for name in names]


def test_the_reference_has_all_types_of_the_json() -> None:
    page = text_of("docs/reference/cli.md#json-output")
    for module in (_clients, _data_dir, _members):
        for name, kind in vars(module).items():
            if is_typeddict(kind) and kind.__module__ == module.__name__:
                assert f".. autoclass:: {module.__name__}.{name}\n" in page


@pytest.mark.slow
@pytest.mark.parametrize(
    "arguments", [(), ("unheard-of",), ("inspect",), ("inspect", "a", "b"), ("inspect", "--js", "a")]
)
def test_wrong_arguments_print_the_usage(arguments: tuple[str, ...]) -> None:
    done = command(*arguments)
    assert (done.returncode, done.stdout) == (Status.USAGE, "")
    assert done.stderr.startswith("usage: aioraft")


@pytest.mark.parametrize(
    ("arguments", "meant"),
    [
        (("statsu",), "there is no command 'statsu': did you mean status?"),
        (("status", "--nodes", "a:1"), "there is no option --nodes: did you mean --node?"),
        (("status", "--node", "a:1", "--jsn"), "there is no option --jsn: did you mean --json?"),
        (("status", "--node=a:1", "--tls-cret=x"), "there is no option --tls-cret: did you mean --tls-cert?"),
        (("xyz",), "there is no command 'xyz': see aioraft --help"),
        (("lock", "a", "--nod", "a:1", "--", "sh", "-c", "--what"), "there is no option --nod: did you mean --node?"),
    ],
)
def test_the_error_for_a_typo_suggests_a_correction(
    arguments: tuple[str, ...], meant: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit) as ended:
        _cli.main(arguments)
    assert ended.value.code == Status.USAGE
    assert capsys.readouterr().err.endswith(f"error: {meant}\n")


def test_environment_variables_give_defaults_for_options(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    seen: list[list[object]] = []

    def look(given: argparse.Namespace) -> Status:
        seen.append([given.nodes, given.cluster, given.tls_ca])
        return Status.OK

    monkeypatch.setattr(_members, "COMMANDS", (dataclasses.replace(_members.COMMANDS[0], run=look),))
    for name, value in {"NODE": "a:1, b:2", "CLUSTER": "shop", "TLS_CA": "ca.pem"}.items():
        monkeypatch.setenv(f"AIORAFT_{name}", value)
    _cli.main(["status"])
    _cli.main(["status", "--node", "c:3", "--node=d:4,e:5", "--cluster", "x", "--tls-ca", "y"])
    assert seen == [[["a:1", "b:2"], "shop", "ca.pem"], [["c:3", "d:4", "e:5"], "x", "y"]]
    monkeypatch.setenv("AIORAFT_NODE", "nowhere")
    with pytest.raises(SystemExit):
        _cli.main(["status"])
    assert "has no port" in capsys.readouterr().err


def test_an_interrupt_ends_the_command_without_a_traceback() -> None:
    program = "import aioraft._cli as cli; cli.main = lambda: (_ for _ in ()).throw(KeyboardInterrupt); cli.run()"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stderr) == (-signal.SIGINT, "")


@pytest.mark.slow
def test_an_interrupt_during_imports_shows_no_traceback(tmp_path: pathlib.Path) -> None:
    (tmp_path / "asyncio.py").write_text("import signal, time; signal.raise_signal(signal.SIGINT); time.sleep(60)")
    environment = {**os.environ, "PYTHONPATH": str(tmp_path)}
    for program in ([sys.executable, "-m", "aioraft"], [pathlib.Path(sys.executable).with_name("aioraft")]):
        done = subprocess.run([*program, "--help"], capture_output=True, text=True, timeout=60, env=environment)
        assert (done.returncode, done.stderr) == (-signal.SIGINT, "")


def test_a_command_error_becomes_a_message_and_an_exit_status(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def fail(_: object) -> Status:
        raise CommandError("it is broken: mend it", Status.UNREADABLE)

    monkeypatch.setattr(_data_dir, "COMMANDS", (dataclasses.replace(_data_dir.COMMANDS[0], run=fail),))
    assert _cli.main(["inspect", "somewhere"]) == Status.UNREADABLE
    assert capsys.readouterr().err == "aioraft inspect: it is broken: mend it\n"


@pytest.mark.slow
def test_importing_the_cli_starts_no_thread_and_loads_few_modules() -> None:
    program = (
        "import sys, threading; import aioraft; aioraft.Node; before = set(sys.modules); import aioraft._cli; "
        "print(threading.active_count(), sorted(it for it in set(sys.modules) - before if 'aioraft' not in it))"
    )
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60, check=True)
    threads, _, imported = done.stdout.strip().partition(" ")
    assert threads == "1"
    assert set(eval(imported)) <= {
        "argparse",
        "gettext",
        "locale",
        "_locale",
        "json",
        "json.decoder",
        "json.encoder",
        "json.scanner",
        "_json",
    }


@pytest.mark.slow
@pytest.mark.parametrize("closed", ["<&-", ">&-", "2>&-", "<&- >&- 2>&-"])
def test_closed_standard_streams_cause_no_error(closed: str) -> None:
    for arguments, status in (("--version", Status.OK), ("status --node 127.0.0.1:1", Status.UNREACHABLE)):
        line = f"{sys.executable} -m aioraft {arguments} {closed}"
        done = subprocess.run(["sh", "-c", line], capture_output=True, text=True, timeout=60)
        assert done.returncode == status, done
        assert "Traceback" not in done.stderr


@pytest.mark.parametrize(("arguments", "missing"), [("serve --id 1", "aiohttp"), ("top --node a:1", "rich")])
def test_a_missing_package_is_reported_with_its_install_command(
    arguments: str, missing: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setitem(sys.modules, missing, None)
    assert _cli.main(arguments.split()) == Status.USAGE
    said = f"aioraft {arguments.split()[0]}: {missing} is not installed: run pip install 'aioraft[cli]'\n"
    assert capsys.readouterr().err == said


COMPLETE = """
source "$1"
for typed in "aioraft st" "aioraft locks --rel" "aioraft locks --kind el" "aioraft inspect x"; do
    COMP_WORDS=($typed); COMP_CWORD=$((${#COMP_WORDS[@]} - 1)); _aioraft; echo "${COMPREPLY[@]}"
done
"""


@pytest.mark.parametrize("shell", ["bash", "fish", "zsh"])
def test_a_shell_completes_commands_options_and_their_values(
    shell: str, tmp_path: pathlib.Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert _cli.main(["completion", shell]) == Status.OK
    script = tmp_path / "script"
    script.write_text(said := capsys.readouterr().out)
    assert all(it.name in said for it in _cli.commands())
    if shutil.which(shell) is not None:
        subprocess.run([shell, "-n", script], check=True, timeout=60)
    if shell == "bash":
        done = subprocess.run(["bash", "-c", COMPLETE, "bash", script], capture_output=True, text=True, timeout=60)
        assert (done.stdout, done.stderr) == ("status\n--release\nelection\n\n", "")  # the shell completes file names


def test_the_help_lists_each_command_once_and_the_daily_ones_first() -> None:
    listed = re.findall(r"^   ([a-z-]+)  ", help_of(), re.MULTILINE)
    assert sorted(listed) == sorted(it.name for it in _cli.commands())
    assert listed[0] == "status"
