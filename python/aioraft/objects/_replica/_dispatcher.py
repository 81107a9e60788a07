"""`Dispatcher`: finds the method that an entry names, and decodes its arguments."""

from __future__ import annotations

import functools
import types
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, TypeAlias

from ..._binding._codec._values import decoder_of
from ..._binding._errors import BuildRefusal, ConfigError
from ..._binding._replica._checks._state_comparison import StateComparison
from ..._importing import publish_errors
from .._classes._bound_command import Method
from .._classes._replicated import Replicated
from .._evolution._announcements import Announcements
from .._evolution._describe._migrations import TypeChanged
from .._evolution._registry._lookup import Lookup, ObjectGoneError
from .._ready_made_bases import ready_made_methods
from .._wire._headers import split_header
from .._wire._transactions import Decision, Receipt
from ._change_journal import Trail
from ._edits import run_command

Step: TypeAlias = "tuple[Method, Sequence[Any]]"
"""A command, and its decoded arguments."""

Wrap: TypeAlias = Callable[[Method, Callable[..., Any]], Callable[..., Any]]
"""Takes a command and the function that runs it, and returns the function to call instead."""

IN_STEPS: Final = object()
"""Takes the place of `Signature.reply` for a command that returns a generator of its steps."""

_STEPWISE: Final = {"delete_prefix": "_delete_in_steps", "retry_failed": "_retry_in_steps"}
"""The ready-made commands whose work has no bound, each with the method that does it in steps (rule C8)."""


class ObjectsMismatch(BuildRefusal):
    """The log contains a command that this node's objects do not have. The node must not skip the command, so it stops.

    This exception is the cause of the node's `FatalError`. It is a BaseException, because an Exception that `apply`
    raises is the result of the entry, and does not stop the node.
    """


publish_errors("aioraft.objects", [ObjectsMismatch])


class _StepCache(dict[bytes, tuple[Any, ...]]):
    """A dict that fills in the result of `find` for a header when that is first looked up."""

    def __init__(self, find: Callable[[bytes], tuple[Any, ...]]) -> None:
        self._find = find

    def __missing__(self, head: bytes) -> tuple[Any, ...]:
        return self.setdefault(head, self._find(head))


class Dispatcher:
    """Caches, for each entry header, all that `Objects` needs to apply the entry."""

    def __init__(
        self,
        lookup: Lookup,
        announcements: Announcements,
        trails: Mapping[str, Trail],
        comparison: StateComparison,
        wrap: Wrap,
    ) -> None:
        """`comparison` has the id of the node, once that is known."""
        self._lookup = lookup
        self._registry = announcements.registry
        self._types = announcements.types
        self._trails = trails
        self._comparison = comparison
        self._wrap = wrap
        self.steps = _StepCache(self._find_step)
        """For each header, looked up once instead of for each entry: the function to call, the decoder of its
        arguments, the types of results that need no copy, the function that copies others, and the object's `Trail`."""
        self.methods: dict[bytes, Method] = {}
        """The `Method` of each header in `steps` that is a command of an object."""

    def add(self, head: bytes, call: Callable[..., Any], hint: object) -> None:
        """Register a kind of entry that is no command of one object. `hint` is the type of its arguments."""
        self.steps[head] = call, decoder_of(hint), (bool, Decision, Receipt, str, type(None)), None, Trail()

    def decode_step(self, data: bytes) -> Step:
        """Decode a command that is inside of the entry which is being applied."""
        try:
            head = data[: data[0] + 1]
            arguments, method = self.steps[head][1](data[len(head) :]), self.methods[head]
        except (IndexError, KeyError, ValueError) as error:
            raise self.mismatch_error(data, error) from None
        return method, arguments

    def logged_target(self, name: str) -> Replicated:
        """Return an object that a transaction's entry has read.

        Raises `ConfigError` if it was dropped, and `ObjectsMismatch` if this node lacks it.
        """
        if self._registry.states.was_dropped(name):
            raise ConfigError(str(ObjectGoneError(name)))
        if name not in self._registry.targets:
            raise ObjectsMismatch(f"a transaction has read the object {name!r}: start this node with the same objects")
        return self._registry.targets[name]

    def _find_step(self, head: bytes) -> tuple[Any, ...]:
        """Return what `Objects` needs of a method. Raises KeyError and `ObjectGoneError`."""
        if (method := self._lookup.logged_command(head)) is None:
            raise KeyError(head)
        self.methods[head], signature = method, method.signature
        if method.is_registered and method.command in method.target._unlisted and not method.command.startswith("_"):
            method.target._record_feature(method.command)
        call: Callable[..., Any] = types.MethodType(signature.function, method.target)
        if method.has_edits:
            call = functools.partial(run_command, signature.function, method.target)
        reply: object = signature.reply
        if method.command in _STEPWISE and method.command in ready_made_methods(type(method.target)):
            call, reply = getattr(method.target, _STEPWISE[method.command]), IN_STEPS
        call = self._wrap(method, call)
        decode = signature.decode
        if not method.is_registered:
            has_registry = self._registry.is_in_use or not self._registry.has_legacy_entries
            decode = self._types.decoder(method, self._comparison.node, has_registry=has_registry)
        return call, decode, signature.plain, reply, self._trails[method.target._name]

    def forget(self) -> None:
        """Empty the cache of commands: the registry, the types in the log or the wrapper of commands has changed."""
        while self.methods:
            del self.steps[self.methods.popitem()[0]]

    def mismatch_error(self, data: bytes, error: Exception) -> BaseException:
        """Return what to raise for a command that cannot be decoded. An Exception is the result of its entry."""
        if isinstance(error, ObjectGoneError):
            return ConfigError(str(error))
        if isinstance(error, TypeChanged):
            return ObjectsMismatch(str(error))
        head, _ = split_header(data)
        method = self._lookup.command(head)
        if method is not None and method.is_registered:  # no build can apply it, so it is a result
            return TypeError(f"{method.signature.what} has got wrong arguments: {error}")
        if method is None:
            return ObjectsMismatch(
                f"this node does not know {head[1:].decode(errors='replace')!r} (object/command/version), which others "
                "have used: start it with the same objects, in a build that is not older"
            )
        return ObjectsMismatch(
            f"{method.signature.what} takes other arguments on this node than on the caller, both in version "
            f"{method.version}: give a changed command the next version ({error}). Run the newest build on this node"
        )
