"""Starts `python FILE` and `python -m aioraft` as forks of an interpreter that has imported aioraft (`warm_python.py`).

Tests start a thousand such processes, most of which spend more time on imports than on their work. A fork becomes a
child of the test's process, so pipes, signals and exit statuses work as usual. Any other command gets a new
interpreter: a test that is about imports or the interpreter's start uses `-c`, an option such as `-W`, or a shell.
"""

import collections
import contextlib
import ctypes
import json
import os
import pathlib
import select
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from unittest import mock

PR_SET_CHILD_SUBREAPER = 36
HASH_SEEDS = ("1", "2")
"""Processes get them in turn, because the replicas of a real cluster have different string hashes."""


def imports_of(arguments):
    """Return modules that the command would import anyway, or None if it needs a new interpreter."""
    match arguments:
        case [sys.executable, "-m", "aioraft", "serve", *_]:
            return "aioraft._public", "aioraft.objects", "aioraft._cli._server._app"
        case [sys.executable, "-m", "aioraft", *_]:
            return ("aioraft._cli",)
        case [sys.executable, file, *_] if file.endswith(".py"):
            return "aioraft._public", "aioraft.objects"
    return None


def read_at_start(environment):
    return {name: it for name, it in environment.items() if name.startswith(("PYTHON", "LANG", "LC_", "TZ", "MALLOC"))}


def adopt_orphans(adopts):
    return ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, *map(ctypes.c_ulong, (adopts, 0, 0, 0))) == 0


class Interpreter:
    def __init__(self, modules, environment):
        self._socket, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        self._is_ready = False
        with theirs:
            command = [sys.executable, "-P", pathlib.Path(__file__).with_name("warm_python.py"), *modules]
            self._process = subprocess.Popen(command, stdin=theirs, env=environment)

    def is_ready(self):
        """A test cannot wait for that: its event loop would stand still, and its nodes would lose their locks."""
        if not self._is_ready and select.select([self._socket], [], [], 0)[0]:
            self._is_ready = self._socket.recv(16) == b"ready"
            assert self._is_ready, "the imports have failed"
        return self._is_ready

    def fork(self, streams, **request):
        adopt_orphans(True)
        try:
            socket.send_fds(self._socket, [json.dumps(request).encode()], streams)
            return int(self._socket.recv(16))
        finally:
            adopt_orphans(False)

    def close(self):
        self._socket.close()
        self._process.kill()
        self._process.wait()


@contextlib.contextmanager
def warm_starts() -> Iterator[None]:
    """Let `subprocess`, and with it asyncio, start forks where that is possible."""
    if sys.platform != "linux" or not adopt_orphans(False):
        yield
        return
    fork_exec, pid, variables = subprocess._fork_exec, os.getpid(), read_at_start(os.environ)
    interpreters, lock = collections.defaultdict(collections.deque), threading.Lock()

    def start(*given):
        arguments, _, _, kept_files, folder, pairs, stdin, _, _, stdout, _, stderr = given[:12]
        arguments = [*map(os.fsdecode, arguments)]
        environment = dict(os.environ if pairs is None else (os.fsdecode(it).split("=", 1) for it in pairs))
        # No session, process group, user, umask or `preexec_fn`. One file is always kept, for errors of exec.
        is_plain = given[15:22] == (False, -1, None, None, None, -1, None) and len(kept_files) == 1
        modules = imports_of(arguments)
        if modules and is_plain and os.getpid() == pid and read_at_start(environment) == variables:
            with lock:
                if not (turns := interpreters[modules, environment.get("LD_PRELOAD")]):
                    turns.extend(Interpreter(modules, environment | {"PYTHONHASHSEED": it}) for it in HASH_SEEDS)
                turns.rotate()
                if turns[0].is_ready():
                    streams = [own if it == -1 else it for own, it in enumerate((stdin, stdout, stderr))]
                    folder = os.path.abspath(folder or ".")
                    return turns[0].fork(streams, arguments=arguments, folder=folder, environment=environment)
        return fork_exec(*given)

    with mock.patch.object(subprocess, "_fork_exec", start):
        yield
    for turns in interpreters.values():
        for interpreter in turns:
            interpreter.close()
