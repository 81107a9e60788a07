"""`Transaction`: what a transaction's function sees of its `Attempt`."""

from __future__ import annotations

import functools
from collections.abc import Callable, Coroutine
from typing import Any, ParamSpec, TypeVar

from ..._binding._errors import ConfigError, describe_type
from .._classes._commands import Command, CommandCall
from .._classes._replicated import Replicated, members_of
from .._ready_made_bases import ready_made_base
from ._attempt import Attempt

P = ParamSpec("P")
T = TypeVar("T", bound=Replicated)


class Transaction:
    """The first argument of a transaction's function: see `Node.transact`. It is valid until the function exits."""

    def __init__(self, attempt: Attempt) -> None:
        self._attempt = attempt
        self._views: dict[int, Any] = {}

    def on(self, target: T) -> T:
        """Return an object as this transaction sees it, with the transaction's own writes.

        Its commands take effect when the transaction commits. A command that returns a result reads the data that the
        result depends on: see `write`. A command that fails raises `NotCommittedError`, here or at the commit, with the
        reason as its cause. Methods that wait, such as `watch` and `Queue.get`, raise `ConfigError`. So do commands of
        custom classes, and objects of another group, node or client. So do the queries that could not see the
        transaction's writes: custom queries after a write to their object, and `Topic` queries after `publish`.
        """
        target_id = id(target)
        if target_id not in self._views:
            self._check_target(target)
            self._views[target_id] = _view_class(type(target))(self._attempt, target)
        view: T = self._views[target_id]
        return view

    def write(self, command: CommandCall[P, Any], /, *args: P.args, **kwargs: P.kwargs) -> Coroutine[Any, Any, None]:
        """Add a command without reading its result: `await t.write(hits.add, 1)`.

        `t.on(hits).add(1)` returns the total, so it conflicts with every other change to the counter. This reads
        nothing, and never conflicts. Commands that return None, such as `put`, always work that way.
        """
        target, name = split_command(command)
        self._check_target(target)
        return self._attempt.call((target, name, args, kwargs), wants_result=False)

    def __repr__(self) -> str:
        reads, steps = self._attempt.reads.subjects, self._attempt.steps.encoded
        return f"<aioraft.Transaction: {len(reads)} reads, {len(steps)} commands>"

    def _check_target(self, target: object) -> None:
        if not isinstance(target, Replicated):
            raise ConfigError(f"on({describe_type(target)}): it takes a replicated object, such as a Dict")
        if (log := target._home._aioraft_log) is None or log.id != self._attempt.log.id:
            raise ConfigError(
                f"the {type(target).__name__} {target._name!r} is not an object of the group, node or client that "
                "runs this transaction: a transaction stays within one group, so put objects that change together "
                "into the same group"
            )


class _View:
    """An object within a transaction."""

    __slots__ = ("_bound_to",)

    def __init__(self, attempt: Attempt, target: Replicated) -> None:
        self._bound_to = attempt, target

    def __repr__(self) -> str:
        _, target = self._bound_to
        return f"<{type(target).__name__} {target._name!r} in a transaction>"

    def __getattr__(self, name: str) -> Any:
        _, target = self._bound_to
        if not callable(getattr(type(target), name, None)):
            raise AttributeError(f"{type(target).__name__} has no command or query {name!r}")
        raise ConfigError(
            f"{type(target).__name__}.{name} is neither a command nor a query, and a transaction cannot wait: call it "
            "before the transaction, and pass its result"
        )


def _make_view_class(kind: Any) -> type:
    """Return a subclass of `_View` with a method for each command and query of an object's class."""

    def method(name: str) -> Callable[..., Any]:
        def call(view: _View, /, *args: Any, **kwargs: Any) -> Coroutine[Any, Any, Any]:
            attempt, target = view._bound_to
            return attempt.call((target, name, args, kwargs), wants_result=True)

        return call

    # `@command` and `@query` leave themselves in the attribute `made_by` of the methods that they make.
    names = [name for name, member in members_of(kind).items() if hasattr(member, "made_by")]
    scan = getattr(ready_made_base(kind), "scan", None)  # it only calls a query
    others = {"scan": scan} if scan is not None and kind.scan is scan else {}
    return type(kind.__name__, (_View,), {"__slots__": (), **others, **{name: method(name) for name in names}})


_view_class: Callable[[Any], Any] = functools.cache(_make_view_class)


def split_command(command: object) -> tuple[Any, str]:
    """Return the object and the name of a bound command."""
    made_by, target = getattr(command, "made_by", None), getattr(command, "__self__", None)
    if not isinstance(made_by, Command) or target is None:
        raise ConfigError(f"write({describe_type(command)}): it takes a command, as in t.write(hits.add, 1)")
    return target, made_by.name
