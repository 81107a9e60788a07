"""The programs of README.md, on Windows."""

from __future__ import annotations

import contextlib
import json
import pathlib
import re
import shlex
import sys
from collections.abc import Iterator

import pytest

from tests import ROOT
from tests.support.documents import blocks, files
from tests.support.processes import reserved_addresses
from tests.windows.consoles import Console, console, fetch, run, wait_until

SHOP, REPORT = ((ROOT / f"examples/{name}.py").read_text() for name in ("shop", "one_of_three"))


@contextlib.contextmanager
def three_consoles(program: str) -> Iterator[list[Console]]:
    with reserved_addresses(3) as members, contextlib.ExitStack() as stack:
        program, count = re.subn(r"127\.0\.0\.1:740(\d)", lambda found: members[int(found[1])], program)
        assert count == 3
        pathlib.Path("program.py").write_text(program, encoding="utf-8")
        yield [stack.enter_context(console(sys.executable, "program.py", str(number))) for number in members]


def test_its_files_print_what_it_shows() -> None:
    for name, program in files("README.md").items():
        pathlib.Path(name).write_text(program, encoding="utf-8")
    steps = re.findall(r"^\$ (.*)\n((?:(?!\$ ).*\n)*)", "".join(blocks("README.md", "console")), re.MULTILINE)
    assert steps
    for command, shown in steps:
        output = run(sys.executable, *shlex.split(command.removeprefix("python ")))
        assert re.fullmatch(".*".join(map(re.escape, shown.strip().split("..."))), output.strip(), re.DOTALL), output


@pytest.mark.parametrize("is_killed", [False, True])
def test_another_process_takes_over_the_job(is_killed: bool) -> None:
    with three_consoles(REPORT) as consoles:

        def working() -> list[Console]:
            return [it for it in consoles if "writes the report" in it.output]

        wait_until(working)
        [first] = working()
        if is_killed:
            first.kill()
        else:
            assert first.interrupt() == 0
        wait_until(lambda: len(working()) == 2)


def test_the_shop_survives_its_leader_and_ends_at_ctrl_c() -> None:
    with reserved_addresses(3) as web, reserved_addresses(3) as dashboards:
        ports = {number: int(address.rpartition(":")[2]) for number, address in web.items()}
        assert "8080 + number" in SHOP
        own_ports = {number: int(address.rpartition(":")[2]) for number, address in dashboards.items()}
        program = SHOP.replace("8080 + number", "PORTS[number]").replace("9400 + number", "OWN_PORTS[number]")
        with three_consoles(f"PORTS = {ports}\nOWN_PORTS = {own_ports}\n{program}") as consoles:
            for one in consoles:
                one.wait_for("Running on")
            fetch(f"{web[1]}/prices/bolt", "PUT", b"0.25")
            assert '<table id="nodes">' in fetch(f"{dashboards[1]}/")
            leader = json.loads(fetch(f"{dashboards[1]}/status"))["leader"]
            consoles.pop(leader - 1).kill()
            first, second = (address for number, address in web.items() if number != leader)
            fetch(f"{first}/prices/nut", "PUT", b"0.5")
            assert json.loads(fetch(f"{second}/prices")) == {"bolt": 0.25, "nut": 0.5}
            assert [one.interrupt() for one in consoles] == [0, 0]
