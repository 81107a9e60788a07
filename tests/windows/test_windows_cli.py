"""The command `aioraft` on Windows."""

from __future__ import annotations

import contextlib
import json
import os
import pathlib
import sys
from collections.abc import Iterator

import pytest

from tests.support.processes import reserved_addresses
from tests.windows.consoles import AIORAFT, Console, console, run, wait_until

HOLDS_A_FILE = "import time; file = open('held', 'w'); print('holding'); time.sleep(600)"
STARTS_A_CHILD = f"import subprocess, sys; subprocess.run([sys.executable, '-c', {HOLDS_A_FILE!r}], stdout=sys.stdout)"


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Iterator[Console]:
    with reserved_addresses(2) as addresses:
        settings = (
            f'[node]\nid = 1\nmembers = {{1 = "{addresses[1]}"}}\ndata_dir = "data"\n[http]\nlisten = "{addresses[2]}"'
        )
        pathlib.Path("node.toml").write_text(settings)
        monkeypatch.setenv("AIORAFT_NODE", addresses[1])
        with console(AIORAFT, "serve", "--config", "node.toml") as served:
            served.wait_for("is ready")
            yield served


def test_a_node_is_served_backed_up_and_ended_by_ctrl_c(server: Console) -> None:
    run(AIORAFT, "put", "city", "東京")
    assert run(AIORAFT, "get", "city").strip() == "東京"
    for command in ("status", "top"):
        assert "leader" in run(AIORAFT, command)
    for _ in range(2):  # the second one replaces the first
        run(AIORAFT, "backup", "saved")
    run(AIORAFT, "inspect", "data")
    assert server.interrupt() == 0
    assert "shutting down after a signal" in server.output


def test_a_command_runs_under_a_lock(server: Console) -> None:
    program = "import os, sys; sys.stderr.write(os.environ['AIORAFT_LOCK']); sys.exit(42)"
    assert run(AIORAFT, "lock", "job", "--", sys.executable, "-c", program, status=42) == "job"
    assert "cannot be run" in run(AIORAFT, "lock", "job", "--", "no-such-program", status=127)


def test_ctrl_c_reaches_the_command_and_then_the_lock_is_released(server: Console) -> None:
    program = "import time\ntry: print('working'); time.sleep(600)\nexcept KeyboardInterrupt: raise SystemExit(42)"
    with console(AIORAFT, "lock", "job", "--ttl", "600", "--", sys.executable, "-c", program) as holder:
        holder.wait_for("working")
        assert holder.interrupt() == 42
    run(AIORAFT, "lock", "job", "--timeout", "0", "--", sys.executable, "-V")


@pytest.mark.parametrize("killed", ["holder", "node"])
def test_no_child_of_the_command_outlives_the_lock(server: Console, killed: str) -> None:
    def has_ended() -> bool:
        with contextlib.suppress(PermissionError):  # an open file cannot be removed
            os.remove("held")
        return not os.path.exists("held")

    with console(AIORAFT, "lock", "job", "--ttl", "5", "--", sys.executable, "-c", STARTS_A_CHILD) as holder:
        holder.wait_for("holding")
        assert not has_ended()
        (holder if killed == "holder" else server).kill()
        wait_until(has_ended)


def test_a_cluster_is_measured() -> None:
    assert json.loads(run(AIORAFT, "bench", "--seconds", "2", "--in-flight", "8", "--json"))["proposals"] > 0


def test_patroni_is_refused() -> None:
    assert "Windows" in run(AIORAFT.replace("aioraft.exe", "aioraft-patroni.exe"), status=1)


def test_the_command_is_found_as_a_shell_finds_it(server: Console, monkeypatch: pytest.MonkeyPatch) -> None:
    (tools := pathlib.Path("my tools").absolute()).mkdir()
    (tools / "greet.cmd").write_text("@echo hello")
    monkeypatch.setenv("PATH", f"{tools};{os.path.dirname(sys.executable)}", prepend=";")
    assert run(AIORAFT, "lock", "job", "--", "python", "-c", "import sys; print(sys.prefix)").strip() == sys.prefix
    assert run(AIORAFT, "lock", "job", "--", "greet").strip() == "hello"
