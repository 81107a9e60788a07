"""The clocks of simulated nodes, which the code of a state machine reads instead of this machine's."""

from __future__ import annotations

import contextlib
import datetime
import functools
import gc
import random
import sys
import threading
import time
import uuid
from collections.abc import Callable, Generator, Iterable
from types import BuiltinFunctionType
from typing import Any, Final, Protocol, cast
from unittest import mock

from .._binding._runtime._freezegun import unfrozen
from ._builtin_patches import redirected, with_attributes

TICK_NS: Final = 1_000_003
CLOCK_FUNCTIONS: Final = ("time", "monotonic", "perf_counter", "clock_gettime")
REAL_FUNCTIONS: Final = {
    name: unfrozen(time, name)
    for name in (
        *CLOCK_FUNCTIONS,
        *(f"{name}_ns" for name in CLOCK_FUNCTIONS),
        *("localtime", "gmtime", "ctime", "asctime", "strftime"),
    )
    if hasattr(time, name)  # Windows has no `clock_gettime`
}
_TODAY_BYPASSES_TIME: Final = sys.version_info >= (3, 15)
"""Whether `date.today` reads the system's clock itself. In earlier versions and subclasses, it calls `time.time`."""

_INITIAL_UUID_STATE: Final = {
    "_last_timestamp": None,
    "_last_timestamp_v6": None,
    "_last_timestamp_v7": None,
    "_last_counter_v7": 0,
}
"""The variables with which `uuid` keeps its timestamps from going backwards. All but the first came in Python 3.14."""


class Readable(Protocol):
    def read_ns(self, *, is_wall: bool) -> int: ...


class Clock:
    """The clock of one node. It follows simulated time at its own speed, and advances at each reading."""

    __slots__ = ("_base_ns", "_ns", "_speed", "was_read")

    def __init__(self, seconds: float, speed: int = 1) -> None:
        self._base_ns = self._ns = int(seconds * 1e9)
        self._speed = speed
        self.was_read = False

    def set(self, now: int) -> None:
        """Advance to this simulated time, in nanoseconds."""
        self._ns = max(self._ns, self._base_ns + self._speed * now)

    def read_ns(self, *, is_wall: bool) -> int:
        self.was_read = True
        self._ns += TICK_NS
        return self._ns


class Clocks:
    """Lets the code of a state machine read a node's clock instead of this machine's.

    This replaces `datetime.now`, `utcnow`, `date.today` and the functions in the module `time`. In the modules that
    define the state machine and its bases, it also replaces functions of `time` that were imported by name. Other
    threads still read this machine's clock.
    """

    def __init__(self) -> None:
        self.current: Readable | None = None
        self._thread = threading.get_ident()

    @contextlib.contextmanager
    def installed(self, *machines: object) -> Generator[None, None, None]:
        """Let the code of `machines` read the clock in `current`, or this machine's if that is None."""
        substitutes = {id(real): self._substitute(name, real) for name, real in REAL_FUNCTIONS.items()}
        bindings = [(time.__dict__, name, real) for name, real in REAL_FUNCTIONS.items()]
        for names in module_variables(machines):
            bindings += [(names, name, value) for name, value in names.items() if id(value) in substitutes]
        with self._replacing(datetime.datetime) as stack:
            for names, name, real in bindings:
                stack.callback(names.update, {name: names[name]})
                names[name] = substitutes[id(real)]
            yield

    @contextlib.contextmanager
    def everywhere(self, clock: Readable, held: Iterable[BuiltinFunctionType]) -> Generator[None, None, None]:
        """Let all code on this thread read `clock`, also through the `held` methods of `datetime`.

        The names in modules stay as they are, so freezegun covers this clock as it covers the real one.
        """
        kind = unfrozen(datetime, "datetime")
        with self._replacing(kind) as stack:
            self.current, self._thread = clock, threading.get_ident()
            for name, real in REAL_FUNCTIONS.items():
                stack.enter_context(redirected(real, functools.partial(self._substitute, name)))
            substitutes = kind.__dict__
            for method in held:
                stack.enter_context(redirected(method, lambda it: substitutes[it.__name__].__get__(None, it.__self__)))
            yield

    @contextlib.contextmanager
    def _replacing(self, kind: type) -> Generator[contextlib.ExitStack, None, None]:
        """Replace the methods of this `datetime` class. The stack is for further replacements."""
        methods: dict[str, object] = {name: classmethod(it) for name, it in self._datetime_substitutes(kind).items()}
        try:
            with with_attributes(kind, methods), contextlib.ExitStack() as stack:
                if _TODAY_BYPASSES_TIME:
                    stack.enter_context(_today_from_time())
                stack.enter_context(_separate_uuid_state())
                yield stack
        finally:
            self.current = None

    def move_to_this_thread(self) -> None:
        """Let the calling thread read `current`, in place of the one that has created this object."""
        self._thread = threading.get_ident()

    @contextlib.contextmanager
    def at(self, clock: Clock) -> Generator[None, None, None]:
        before, self.current = self.current, clock
        try:
            yield
        finally:
            self.current = before

    def _read_ns(self, *, is_wall: bool = True) -> int | None:
        clock = self.current
        return None if clock is None or threading.get_ident() != self._thread else clock.read_ns(is_wall=is_wall)

    def _read_seconds(self) -> float | None:
        ns = self._read_ns()
        return None if ns is None else ns / 1e9

    def _substitute(self, name: str, real: Callable[..., Any]) -> Callable[..., Any]:
        """Return the substitute for a function of `time`."""
        if name in ("localtime", "gmtime", "ctime"):
            return self._seconds_substitute(real)
        if name in ("asctime", "strftime"):
            return self._struct_time_substitute(real, takes_format=name == "strftime")
        return self._clock_substitute(real, name)

    def _datetime_substitutes(self, base: type) -> dict[str, Callable[..., Any]]:
        """Return substitutes for the methods of `datetime`. Its `today` needs none, because it calls `time.time`."""
        real_now, real_utcnow = (vars(base)[name] for name in ("now", "utcnow"))

        def now(kind: type[datetime.datetime], tz: datetime.tzinfo | None = None) -> datetime.datetime:
            seconds = self._read_seconds()
            return real_now.__get__(None, kind)(tz) if seconds is None else kind.fromtimestamp(seconds, tz)

        def utcnow(kind: type[datetime.datetime]) -> datetime.datetime:
            seconds = self._read_seconds()
            if seconds is None:
                return cast("datetime.datetime", real_utcnow.__get__(None, kind)())
            return kind.fromtimestamp(seconds, datetime.UTC).replace(tzinfo=None)

        return {"now": now, "utcnow": utcnow}

    def _clock_substitute(self, real: Callable[..., Any], name: str) -> Callable[..., Any]:
        nanoseconds, is_wall = name.endswith("_ns"), name.startswith("time")

        def read(*arguments: Any) -> Any:
            ns = self._read_ns(is_wall=is_wall)
            if ns is None:
                return real(*arguments)
            return ns if nanoseconds else ns / 1e9

        return read

    def _seconds_substitute(self, real: Callable[..., Any]) -> Callable[..., Any]:
        def convert(seconds: float | None = None) -> Any:
            return real(self._read_seconds() if seconds is None else seconds)

        return convert

    def _struct_time_substitute(self, real: Callable[..., Any], *, takes_format: bool) -> Callable[..., Any]:
        def convert(*arguments: Any) -> Any:
            seconds = self._read_seconds() if len(arguments) == takes_format else None
            return real(*arguments) if seconds is None else real(*arguments, REAL_FUNCTIONS["localtime"](seconds))

        return convert


@contextlib.contextmanager
def _today_from_time() -> Generator[None, None, None]:
    """Let `date.today` call `time.time`, also where it is stored, as in `default_factory=date.today`."""
    date = unfrozen(datetime, "date")

    def today(kind: type[datetime.date]) -> datetime.date:
        return kind.fromtimestamp(time.time())

    held = [it for it in gc.get_referrers(date) if type(it) is BuiltinFunctionType and it.__name__ == "today"]
    with with_attributes(date, {"today": classmethod(today)}), contextlib.ExitStack() as stack:
        for method in held:
            stack.enter_context(redirected(method, lambda _: date.today))
        yield


@contextlib.contextmanager
def _separate_uuid_state() -> Generator[None, None, None]:
    """Keep the timestamps of `uuid7` and its like from passing between a simulation and the code around it.

    After a later reading of any clock, they would count on from that reading, and ignore the current clock.
    """
    with contextlib.ExitStack() as stack:
        for name, value in _INITIAL_UUID_STATE.items():
            if hasattr(uuid, name):
                stack.enter_context(mock.patch.object(uuid, name, value))
        yield


@contextlib.contextmanager
def seeded_random(seed: int) -> Generator[None, None, None]:
    """Seed the module `random` for the duration of the block."""
    state = random.getstate()
    random.seed(seed)
    try:
        yield
    finally:
        random.setstate(state)


def held_datetime_methods() -> list[BuiltinFunctionType]:
    """Search all objects for stored references to `datetime.now` or `utcnow`. Each look-up has made a new object."""
    kind = unfrozen(datetime, "datetime")
    found = gc.get_referrers(kind, *kind.__subclasses__())
    return [it for it in found if type(it) is BuiltinFunctionType and it.__name__ in ("now", "utcnow")]


def module_variables(machines: Iterable[object]) -> Iterable[dict[str, Any]]:
    """Return the variables of the modules that define the state machines and their bases."""
    found: dict[int, dict[str, Any]] = {}
    for machine in machines:
        for value in (it for kind in type(machine).__mro__ for it in vars(kind).values()):
            names = getattr(getattr(value, "__wrapped__", value), "__globals__", None)
            if names is not None and not str(names.get("__name__", "")).startswith(("aioraft.", "abc", "typing")):
                found[id(names)] = names
    return found.values()
