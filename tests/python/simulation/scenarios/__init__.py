"""Applications that run in `aioraft.testing.World`. Each module has `run(seed)`, which uses only the public API, and
`BUGS`: patches of aioraft that `run` must find, each with a pattern for its error.
"""

import contextlib
import functools
import importlib
import pkgutil
import random
from unittest import mock

import aioraft


def scenarios():
    return {it.name: importlib.import_module(f"{__name__}.{it.name}") for it in pkgutil.iter_modules(__path__)}


def config_of(seed, **settings):
    """In two runs of three, logs are so short that a node which was away needs a snapshot."""
    entries = random.Random(f"config {seed}").choice((20, 100, 100_000))
    return aioraft.Config(snapshot_entries=entries, snapshot_trail=entries // 10, **settings)


def in_small_steps(run):
    """With an odd seed, an entry pauses after each due key, and a page has one row."""

    @functools.wraps(run)
    def patched(seed):
        with contextlib.ExitStack() as stack:
            for name in (
                ("objects._replica._objects._STEP_KEYS", "objects._tables._scan._PAGE_BYTES") if seed % 2 else ()
            ):
                stack.enter_context(mock.patch(f"aioraft.{name}", 1))
            return run(seed)

    return patched


def node_or_client(process, config, objects=None, **settings):
    if process.machine.is_client:
        return aioraft.connect(process.seeds, objects=objects, config=config)
    return aioraft.Node(**process.settings, objects=objects, config=config, **settings)


@contextlib.contextmanager
def despite_faults():
    """Suppress the errors that a fault explains."""
    try:
        yield
    except (aioraft.ConfigError, aioraft.ApplyError, aioraft.FatalError, aioraft.WrongLoopError):
        raise
    except aioraft.RaftError:
        pass


class Outcomes:
    """What callers were told about their writes."""

    def __init__(self):
        self.applied, self.refused = set(), set()

    @contextlib.contextmanager
    def of(self, name):
        with despite_faults():
            try:
                yield
            except aioraft.RaftError as error:
                if error.outcome is aioraft.Outcome.NOT_COMMITTED:
                    self.refused.add(name)
                raise
            self.applied.add(name)

    def check(self, found):
        assert self.applied, "no write has succeeded"
        assert len(found) == len(set(found)), "a write was applied twice"
        assert not (lost := self.applied - set(found)), f"acknowledged writes are lost: {sorted(lost)}"
        assert not (ghosts := self.refused & set(found)), f"refused writes were applied: {sorted(ghosts)}"
