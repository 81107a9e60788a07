"""Runs experiments on the application's code so that they cannot fail or block a test that has passed."""

from __future__ import annotations

import contextlib
import contextvars
import logging
import sys
import threading
import traceback
import warnings
from collections.abc import Callable, Generator
from typing import Final, TypeVar

from ..._binding._errors import safe_repr
from .._offline import NetworkUse, offline

T = TypeVar("T")

_TIMEOUT_S: Final = 2.0

_abandoned: Final = contextvars.ContextVar[threading.Event]("aioraft: abandoned experiment")


class CheckSkipped(Exception):
    """A check cannot run. The message says why, and becomes a note."""


def run_isolated(experiment: Callable[[], T]) -> T:
    """Return the result of an experiment. Raises `CheckSkipped` if that raises anything, or takes too long.

    It runs in a thread, because a new instance may wait for an event that the test has set only on its own instances.
    """
    results: list[T] = []
    reasons: list[str] = []
    abandoned = threading.Event()

    def run() -> None:
        _abandoned.set(abandoned)
        try:
            results.append(experiment())
        except CheckSkipped as skipped:
            reasons.append(str(skipped))
        except NetworkUse:
            reasons.append("a new instance would use the network")
        except BaseException as error:  # such as that of `pytest.fail`, in a method that the test expects no call of
            reasons.append(f"a new instance raised {safe_repr(error)}")

    with _silence(), offline():
        thread = threading.Thread(target=contextvars.copy_context().run, args=[run], name="aioraft checks", daemon=True)
        try:
            thread.start()
            thread.join(_TIMEOUT_S)
            while _is_at_breakpoint(thread):
                thread.join(_TIMEOUT_S)
        except RuntimeError as error:
            raise CheckSkipped(f"no thread could be started: {error}") from None
        finally:
            abandoned.set()
    if thread.is_alive():
        raise CheckSkipped(f"it took longer than {_TIMEOUT_S:g} s")
    if reasons:
        raise CheckSkipped(reasons[0])
    return results[0]


def stop_if_abandoned() -> None:
    """Raise `CheckSkipped` if the experiment has timed out, so that it does not go on during the next test."""
    abandoned = _abandoned.get(None)
    if abandoned is not None and abandoned.is_set():
        raise CheckSkipped


@contextlib.contextmanager
def _silence() -> Generator[None, None, None]:
    """Suppress warnings and logs, which can fail a test. `apply` may drop a coroutine, as it has no event loop here."""
    disabled_level = logging.root.manager.disable
    logging.disable()
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            yield
    finally:
        logging.disable(disabled_level)


def _is_at_breakpoint(thread: threading.Thread) -> bool:
    innermost = sys._current_frames().get(thread.ident or 0)
    frames = () if innermost is None else traceback.walk_stack(innermost)
    return any(frame.f_globals.get("__name__") in ("bdb", "pdb") for frame, _ in frames)
