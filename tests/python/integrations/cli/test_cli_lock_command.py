"""The command of `aioraft lock` gets its arguments and signals as if it ran alone, on any build of Python."""

from __future__ import annotations

import asyncio
import json
import os
import pty
import signal
import sys

import pytest

from aioraft._cli._command import ExitStatus as Status
from aioraft._cli._lock_commands import _locked_command
from aioraft.testing.plugin import RaftCluster
from tests.support.lock_command import ONE_THREAD, run, running, under
from tests.support.machines import Adder
from tests.support.processes import DEADLINE_S

pytestmark = pytest.mark.asyncio

WITHOUT_OPTIONAL_FUNCTIONS = """
import os, signal
for module, name in [(os, "pidfd_open"), (os, "memfd_create"), (os, "waitid"), (signal, "sigwaitinfo")]:
    vars(module).pop(name, None)
signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # as some supervisors leave it
from aioraft._cli import run
run()
"""

PRINTS_SIGNALS = """
import os, signal, sys
numbers = [signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2, signal.SIGTERM]
signal.pthread_sigmask(signal.SIG_BLOCK, numbers)
if sys.argv[1:] == ["nobody"]:
    os.setuid(65534)
print("runs", flush=True)
while (number := signal.sigwait(numbers)) != signal.SIGTERM:
    print(number.name, flush=True)
print(number.name, flush=True)
"""


@pytest.mark.slow
async def test_arguments_after_the_first_dashes_are_untouched_without_optional_functions(
    raft_cluster: RaftCluster,
) -> None:
    given = ["--", "a", "--", "--node", "--x=--", "-rf", os.fsdecode(b"gr\xfcn"), "--"]
    prints = (sys.executable, "-c", "import json, sys; print(json.dumps(sys.argv[1:])); sys.exit(3)")
    async with raft_cluster(1, Adder) as cluster:
        command = under(cluster.nodes[0], *prints, *given, verb="elect", options=("--note=--",))
        async with running(*command, program=("-c", WITHOUT_OPTIONAL_FUNCTIONS)) as process:
            said, complained = await process.communicate()
            assert (process.returncode, json.loads(said), complained) == (3, given, b"")


@pytest.mark.slow
async def test_dashes_inside_the_command_alone_are_refused() -> None:
    status, _, complained = await run("lock", "--node", "127.0.0.1:1", "x", "echo", "--", "-rf")
    assert (status, "before the command" in complained) == (Status.USAGE, True)


@pytest.mark.slow
@pytest.mark.parametrize("has_terminal", [False, True])
async def test_each_signal_is_passed_on_once(raft_cluster: RaftCluster, has_terminal: bool) -> None:
    if has_terminal and not hasattr(signal, "sigwaitinfo"):
        pytest.skip("this system does not say who has sent a signal")
    keyboard, terminal = pty.openpty()
    takes_terminal = "import fcntl, termios; fcntl.ioctl(0, termios.TIOCSCTTY, 0); import aioraft._cli as it; it.run()"
    async with raft_cluster(1, Adder) as cluster, asyncio.timeout(DEADLINE_S):
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, *(("-c", takes_terminal) if has_terminal else ("-m", "aioraft"))),
            *under(cluster.nodes[0], sys.executable, "-c", PRINTS_SIGNALS),
            stdin=terminal if has_terminal else asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            start_new_session=True,
        )
        try:
            assert process.stdout is not None
            assert await process.stdout.readline() == b"runs\n"
            for number in (signal.SIGUSR1, signal.SIGUSR2, signal.SIGHUP, signal.SIGQUIT, signal.SIGINT):
                process.send_signal(number)
                assert await process.stdout.readline() == f"{number.name}\n".encode()
            if has_terminal:
                os.write(keyboard, b"\x03")
                assert await process.stdout.readline() == b"SIGINT\n"
            process.terminate()
            assert (await process.stdout.read(), await process.wait()) == (b"SIGTERM\n", 0)
        finally:
            if process.returncode is None:
                process.kill()
            await process.communicate()
            os.close(keyboard)
            os.close(terminal)


@pytest.mark.slow
@pytest.mark.parametrize(
    "command",
    [
        pytest.param(
            (sys.executable, "-c", PRINTS_SIGNALS, "nobody"),
            id="another-user",
            marks=pytest.mark.skipif(os.geteuid() != 0, reason="only root can change its user"),
        ),
        pytest.param(
            ("sh", "-c", 'trap : TERM; "$0" -c "$1"; :', sys.executable, PRINTS_SIGNALS), id="behind-a-waiting-shell"
        ),
    ],
)
async def test_the_command_of_a_killed_holder_gets_sigterm_first(command: tuple[str, ...]) -> None:
    with_long_grace = ONE_THREAD.replace("0.5", str(DEADLINE_S / 2))
    async with running(*command, program=("-c", with_long_grace)) as process:
        assert process.stdout is not None
        assert await process.stdout.readline() == b"runs\n"
        process.kill()
        assert await process.stdout.read() == b"SIGTERM\n"


async def test_a_group_of_zombies_on_macos_counts_as_ended(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: int) -> None:
        raise PermissionError

    monkeypatch.setattr(os, "killpg", refuse)
    command = object.__new__(_locked_command.LockedCommand)
    vars(command).update(_pid=os.getpid(), _status=0, _grace=1.0, has_group=True, has_begun=True)
    await command.end()
