"""`Declaration`: what one call of `Node.from_env` gives the node. `Build`: what all of them in a process give it."""

from __future__ import annotations

import contextlib
import functools
import weakref
from collections.abc import Callable, Coroutine, Mapping
from typing import Any, Final

from ... import _objects_layer
from ..._errors import ConfigError, safe_repr
from ..._runtime import runtime
from ..._runtime._code_digest import digest_of
from ..._state_machine import StateMachine
from .._failure_log import LastFailure
from .._groups._of_node import NodeGroups, check_kind
from .._node import Node
from ._environment import Defaults, Environment, read_environment
from ._host_selection import MACHINE

_all: Final[list[weakref.ref[Declaration]]] = []


class Declaration:
    """A forked child goes on with its parent's."""

    def __init__(
        self, objects: Mapping[str, Any] | None, make_machine: Callable[[], StateMachine[Any]] | None, given: Defaults
    ) -> None:
        """Raises `ConfigError`."""
        if make_machine is not None and not callable(make_machine):
            raise ConfigError(
                f"state_machine = {safe_repr(make_machine)}: each start of the node needs a new instance: pass its "
                "class, or a function that creates it"
            )
        self.blueprint = None if objects is None else _objects_layer.ObjectFactory(objects)
        self.classes: dict[str, type] = {} if self.blueprint is None else self.blueprint.classes()
        self.make_machine = make_machine
        self.kinds: dict[str, tuple[Callable[[], Any], int | None]] = {}
        self.loaded_at = runtime.monotonic()
        digests = {} if self.blueprint is None else self.blueprint.code_digests()
        self.code = {f"object {name}": digest for name, digest in digests.items()}
        """As `Card.code`. Taken now, before the running program changes its global variables."""
        if make_machine is not None:
            self.code[MACHINE] = digest_of(make_machine)
        self.data_dir: str | None = None
        """That of its last start."""
        self.is_closed = False
        self.last_failure = LastFailure()
        self.is_main = False
        """As `Card.is_main`."""
        self.has_own_loop = False
        """Whether its worker's event loop runs none of the application's tasks, as under `aioraft.sync`."""
        self.beside_node: Callable[[str], Coroutine[Any, Any, None]] | None = None
        """Runs while this process has the node, and gets its client socket. Set by the admin application."""
        self.master_pid: int | None = None
        """The process that has loaded the application only to fork its workers."""
        self._given = given
        self._program = runtime.program()
        self._environment: Environment | None = None
        if (settings := self.environment().node) is not None:
            Node(**settings)  # checks the settings in every process, not only at a takeover
        _all.append(weakref.ref(self, _all.remove))

    def environment(self) -> Environment:
        """Read the variables. Without defaults of its own, as in a library, this has those of the application."""
        lent = [it for it in self._others() if it._given and not it.is_closed]
        first, *rest = [read_environment(self._given)] if self._given or not lent else [it.environment() for it in lent]
        if any(it.addresses != first.addresses for it in rest):
            raise ConfigError("other calls of from_env in this process name several nodes: give this one a data_dir")
        known = self._environment  # a relative path keeps its meaning if the process changes its folder
        if known is None or (known.variables, known.defaults) != (first.variables, first.defaults):
            known = self._environment = first
        return known

    def add_kind(self, kind: str, make: Callable[[], Any], replicas: int | None) -> None:
        """May be called from any thread."""
        check_kind(kind, make, replicas)
        if self.kinds.setdefault(kind, (make, replicas)) != (make, replicas):
            raise ConfigError(f"groups({kind!r}) was called before with other arguments: reuse what that call returned")
        if (key := f"groups {kind}") not in self.code:
            self.code = self.code | {key: digest_of(make, replicas)}

    def siblings(self) -> list[Declaration]:
        """Return the others of this process that have the same data directory, or will have it."""
        return [it for it in self._others() if (it.data_dir or it._future_data_dir) == self.data_dir]

    @functools.cached_property
    def _future_data_dir(self) -> str | None:
        with contextlib.suppress(ConfigError):
            return self.environment().data_dir
        return None

    def _others(self) -> list[Declaration]:
        found = (reference() for reference in _all.copy())
        return [it for it in found if it is not None and it is not self and it._program is self._program]


class Build:
    """The declarations of a process for one node. For a name that several have, the first one counts."""

    def __init__(self, own: Declaration) -> None:
        """Raises `ConfigError` if an open worker has one of the names for something else."""
        self.own = own
        self._parts = [own]
        self.refresh()
        for other in (it for it in self._parts if it.data_dir and not it.is_closed):
            for name in sorted(own.classes.keys() & other.classes.keys()):
                one, another = own.classes[name], other.classes[name]
                if not (one.__name__ == another.__name__ or issubclass(one, another) or issubclass(another, one)):
                    raise ConfigError(
                        f"objects has {name!r} as a {one.__name__}, and another from_env of this process has it as a "
                        f"{another.__name__}: rename one"
                    )

    def refresh(self) -> None:
        """Add the declarations that were made since. None is dropped, because the log may have its commands."""
        for sibling in self.own.siblings():
            if sibling not in self._parts:
                self._parts.append(sibling)

    @property
    def code(self) -> dict[str, str]:
        return {key: digest for it in reversed(self._parts) for key, digest in it.code.items()}

    @property
    def loaded_at(self) -> float:
        """That of the oldest part: a library that an old process imports late does not make its code new."""
        times = {key: it.loaded_at for it in reversed(self._parts) for key in it.code}
        return min([self.own.loaded_at, *times.values()])

    @property
    def has_main(self) -> bool:
        return any(it.is_main and not it.is_closed for it in self._parts)

    @property
    def runs_own_code(self) -> bool:
        """Whether the node would call the application: a state machine, a class, or a function that makes a group."""
        return any(
            it.make_machine is not None
            or not all(
                map(
                    _objects_layer.is_ready_made,
                    [*it.classes.values(), *(make for make, _ in it.kinds.copy().values())],
                )
            )
            for it in self._parts
        )

    def make(self, settings: dict[str, Any]) -> Node[Any]:
        in_use = {name for it in self._parts if it is self.own or not it.is_closed for name in it.classes}
        made = [
            it.blueprint.make(left_over=it.classes.keys() - in_use)
            for it in reversed(self._parts)
            if it.blueprint is not None
        ]
        objects = {name: target for it in made for name, target in it.items()}
        machine: Any = next((it.make_machine() for it in self._parts if it.make_machine is not None), None)
        node: Node[Any] = Node(**settings, objects=objects if made else None, state_machine=machine)
        if runtime.is_under_test():
            node._use_in_test()
        return node

    def offer_kinds(self, groups: NodeGroups, *, is_apart: bool) -> dict[str, str]:
        """Give a node the kinds of groups that it lacks, which needs no new start. Return the code of all kinds.

        A node that `is_apart` from the application's loop gets only ready-made classes.
        """
        code = {key: digest for key, digest in self.code.items() if key.startswith("groups ")}
        for part in self._parts:
            for kind, (make, replicas) in part.kinds.copy().items():
                if is_apart and not _objects_layer.is_ready_made(make):
                    groups.allow(kind, replicas or 0)  # the other workers then wait for the node's move
                elif kind not in groups.kinds:
                    groups.of_kind(kind, make, replicas)
        return code
