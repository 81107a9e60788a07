"""`Session`: how a process uses a log of which it has no copy. A `Client` has one, and so has each `RemoteGroup`."""

from __future__ import annotations

import asyncio
import typing
from collections.abc import Mapping
from typing import Any

from .._codec._hints import parameters
from .._config import Config
from .._core import Core, Entry
from .._errors import ConfigError, NodeClosedError, RaftError
from .._log._log import Log
from .._log._remote_wait import RemoteWait
from .._log._route import Route
from .._memory import fit_to_memory
from .._runtime import runtime
from .._runtime._pacing import wait_uninterrupted
from .._wire import _outcomes
from .._wire._declared_errors import is_declared
from .._wire._entries import APPLICATION
from ..objects._classes._hidden import hide_state
from ..objects._classes._replicated import Replicated, check_object_name, check_objects, check_target
from ._route import RemoteRoute


class _SessionHome:
    """The `Home` of objects whose state is on the nodes."""

    entry = Entry(0, 0, b"")
    is_frozen = False
    """Always false: `hide_state` refuses every use of a field."""
    _is_midway = False
    _has_mends = True

    def __init__(self, route: Session) -> None:
        self.route = route
        self.log = route.log
        self.open_log: Log | None = None
        self.unfinished = route.unfinished

    def remote_wait(self, target: Replicated) -> RemoteWait:
        return self.route.wait(target)

    def _draw_salt(self) -> str:
        """No command runs here."""
        return ""

    def move_alarm(self) -> None:
        """Do nothing: an object's `wake` runs only on nodes."""

    def refusal(self, what: str) -> RaftError:
        return NodeClosedError(f"{what}: the client of this object is not connected yet")


class Session(RemoteRoute):
    """A session in a log, on one of the nodes that have a copy, with the objects that use it."""

    def __init__(
        self,
        name: str,
        config: Config,
        ttl: float,
        objects: Mapping[str, Replicated],
        beside: Route | None = None,
        group: int = 0,
    ) -> None:
        """`ttl` is in seconds. Raises `ConfigError` for objects that cannot be replicated, or that belong to a node."""
        super().__init__(name, config, beside, group)
        self.session_ttl = ttl  # the session's end frees all its locks, so no lease may be longer
        self.log: Log = Log(self)
        self.has_ended = False
        """Whether the client is closed, or could not start. Then its objects can be given to another client."""
        self.unfinished: set[asyncio.Task[None]] = set()
        self._given = frozenset(check_objects(objects))
        self._found: dict[tuple[str, Any], Replicated] = {}
        """The objects that `find` has made, by their names and classes."""
        self._home_of_given, self._home_of_found = _SessionHome(self), _SessionHome(self)
        for key, target in objects.items():
            self._adopt(key, target, self._home_of_given)

    def make_core(
        self, addresses: list[str], cluster: str, shared: Core | None = None, *, keeps_host: bool = False
    ) -> Core:
        """Return a core that uses the nodes at `addresses` once it is started.

        A session in a group has the thread and credentials of the core `shared`.
        """
        core = Core.connect(
            loop=runtime.running_loop(),
            addresses=addresses,
            cluster=cluster,
            session_ttl=self.session_ttl,
            config=fit_to_memory(self.config),
            state_machine=ResultDecoder(),
            group=None if shared is None else (shared, self.log_id.group, self.name),
            keeps_host=keeps_host,
        )
        self._use(core)
        return core

    def attach(self) -> None:
        """Let the objects send their calls."""
        self._home_of_given.open_log = self._home_of_found.open_log = self.log

    def serve(self, log: Log) -> None:
        """Let the given objects call `log`. The others stay with this session: a copy would not have their types."""
        self._home_of_given.log = self._home_of_given.open_log = log

    async def abandon(self) -> None:
        """Close a core whose start has failed or was cancelled."""
        self.has_ended = self.is_closing = True
        await wait_uninterrupted(self.started_core().close(0))

    def declares(self, name: str) -> bool:
        return name in self._given

    def find(self, kind: type[Replicated], name: str) -> Replicated:
        """Return the object called `name`. If there is none with the type parameters of `kind`, create it."""
        cls: Any = typing.get_origin(kind) or kind
        first = self.objects.get(name)
        if first is not None:
            declared = parameters(getattr(first, "__orig_class__", None) or type(first))
            asked = parameters(kind).items()
            is_vague = name in self._given and all(hint is Any for _, hint in asked)
            if (
                cls not in type(first).__mro__
                or kind is cls
                or is_vague
                or all(declared.get(it) == to for it, to in asked)
            ):
                return first
        if (name, kind) not in self._found:
            try:
                target = kind()
            except TypeError as error:
                if first is not None:
                    return first
                raise ConfigError(
                    f"{kind.__name__} cannot be made without arguments: make one, and connect(objects={{{name!r}: it}})"
                ) from error
            self._adopt(name, target, self._home_of_found)
            self._found[name, kind] = target
        return self._found[name, kind]

    def inherit(self, former: Session) -> None:
        """Take over all objects of a client that has ended, or has never started."""
        self.objects, self._given, self._found = former.objects, former._given, former._found
        for target in (*self.objects.values(), *self._found.values()):
            target._adopt_by(self._home_of_given, target._name)

    def _adopt(self, name: str, target: Replicated, home: _SessionHome) -> None:
        former = getattr(target, "_home", None)
        if isinstance(former, _SessionHome) and former.route.has_ended:
            check_object_name(name)
        else:
            check_target(name, target)
            hide_state(target)
        target._adopt_by(home, name)
        self.objects.setdefault(name, target)


class ResultDecoder:
    """Replaces the state machine in a client's core: decodes the results and answers that the connected node sends."""

    def apply(self, entry: Entry) -> Any:
        if entry.kind == APPLICATION:
            return _outcomes.decode(entry.data)
        return entry.index, _outcomes.unwrap_result(entry.data)  # the replicated object knows the type, and decodes it

    def _is_refusal(self, _: Entry, error: BaseException) -> bool:
        """Whether the core need not log `error`, whose caller was cancelled."""
        return is_declared(error)
