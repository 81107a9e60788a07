"""Collects the objects, state machine and kinds of groups that a process gives to its machine's node.

Each call of `Node.from_env` makes one `Declaration`. Several calls can share a node, such as those of an application
and of a library. A `Build` merges their declarations, and creates the node from them.
"""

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
from ._host_selection import MACHINE_KEY
from ._machine_class_guard import MachineClassGuard
from ._settings_from_env import Defaults, Environment, read_environment

_all: Final[list[weakref.ref[Declaration]]] = []
"""The declarations of this process that are still in use."""


class Declaration:
    """The arguments of one call of `Node.from_env`, and the state of its worker. A forked child inherits it."""

    def __init__(
        self, objects: Mapping[str, Any] | None, make_machine: Callable[[], StateMachine[Any]] | None, given: Defaults
    ) -> None:
        """Check the arguments and the environment, and register this declaration. Raises `ConfigError`."""
        if make_machine is not None and not callable(make_machine):
            raise ConfigError(
                f"state_machine = {safe_repr(make_machine)}: each start of the node needs a new instance: pass its "
                "class, or a function that creates it"
            )
        self.blueprint = None if objects is None else _objects_layer.ObjectFactory(objects)
        """Makes new instances of the declared objects for each start of the node."""
        self.classes: dict[str, type] = {} if self.blueprint is None else self.blueprint.classes()
        self.make_machine = make_machine
        self.kinds: dict[str, tuple[Callable[[], Any], int | None]] = {}
        """The `make` function and the number of replicas of each kind of groups."""
        self.loaded_at = runtime.monotonic()
        digests = {} if self.blueprint is None else self.blueprint.code_digests()
        self.code = {f"object {name}": digest for name, digest in digests.items()}
        """A digest of each object, kind of groups and state machine, for comparison with other workers. It is taken
        now, before the running program changes its global variables.
        """
        if make_machine is not None:
            self.code[MACHINE_KEY] = digest_of(make_machine)
        self.data_dir: str | None = None
        """The data directory of its worker's last start."""
        self.is_closed = False
        self.last_failure = LastFailure()
        """Keeps a failure that repeats at each start of the node from being logged each time."""
        self.is_main = False
        """Whether a web application uses its worker."""
        self.has_own_loop = False
        """Whether its worker's event loop runs none of the application's tasks, as under `aioraft.sync`."""
        self.beside_node: Callable[[str], Coroutine[Any, Any, None]] | None = None
        """Runs while this process has the node, and gets its client socket. Set by the admin application."""
        self.master_pid: int | None = None
        """The process that has loaded the application only to fork its workers."""
        self._given = given
        """The defaults that were passed to `from_env`."""
        self._program = runtime.program()
        """Identifies the program that has made this declaration, among the programs of a simulation."""
        self._environment: Environment | None = None
        if (settings := self.environment().node) is not None:
            Node(**settings)  # checks the settings in every process, not only at a takeover
        _all.append(weakref.ref(self, _all.remove))

    def environment(self) -> Environment:
        """Return the worker's settings from the current environment variables. Raises `ConfigError`.

        A declaration without defaults of its own, as in a library, uses those of the process's other declarations.
        """
        with_defaults = [other for other in self._others() if other._given and not other.is_closed]
        first, *rest = (
            [read_environment(self._given)]
            if self._given or not with_defaults
            else [other.environment() for other in with_defaults]
        )
        if any(other.addresses != first.addresses for other in rest):
            raise ConfigError("other calls of from_env in this process name several nodes: give this one a data_dir")
        known = self._environment  # a relative path keeps its meaning if the process changes its folder
        if known is None or known.inputs != first.inputs:
            known = self._environment = first
        return known

    def add_kind(self, kind: str, make: Callable[[], Any], replicas: int | None) -> None:
        """Declare a kind of groups. Raises `ConfigError` if it was declared with other arguments. Any thread may call
        this.
        """
        check_kind(kind, make, replicas)
        if self.kinds.setdefault(kind, (make, replicas)) != (make, replicas):
            raise ConfigError(f"groups({kind!r}) was called before with other arguments: reuse what that call returned")
        if (key := f"groups {kind}") not in self.code:
            self.code = self.code | {key: digest_of(make, replicas)}

    def siblings(self) -> list[Declaration]:
        """Return the other declarations of this process that have the same data directory, or will have it once
        started.
        """
        return [other for other in self._others() if (other.data_dir or other._future_data_dir) == self.data_dir]

    @functools.cached_property
    def _future_data_dir(self) -> str | None:
        """The data directory that its worker will use when it starts; None if it has none, or its settings
        are invalid.
        """
        with contextlib.suppress(ConfigError):
            return self.environment().data_dir
        return None

    def _others(self) -> list[Declaration]:
        """Return the other declarations of this program. In a simulation, several programs share one process."""
        found = (reference() for reference in _all.copy())
        return [other for other in found if other is not None and other is not self and other._program is self._program]


class Build:
    """The declarations of a process for one node. If several declare the same name, the first one wins."""

    def __init__(self, own: Declaration) -> None:
        """Merge `own`, the calling worker's declaration, with its siblings.

        Raises `ConfigError` if an open worker uses one of its object names for an unrelated class.
        """
        self.own = own
        self._declarations = [own]
        self.refresh()
        for other in (part for part in self._declarations if part.data_dir and not part.is_closed):
            for name in sorted(own.classes.keys() & other.classes.keys()):
                one = own.classes[name]
                another = other.classes[name]
                if not (one.__name__ == another.__name__ or issubclass(one, another) or issubclass(another, one)):
                    raise ConfigError(
                        f"objects has {name!r} as a {one.__name__}, and another from_env of this process has it as a "
                        f"{another.__name__}: rename one"
                    )

    def refresh(self) -> None:
        """Add the declarations that were made since. None is dropped, because the log may have its commands."""
        for sibling in self.own.siblings():
            if sibling not in self._declarations:
                self._declarations.append(sibling)

    @property
    def code(self) -> dict[str, str]:
        """The code digests of all declarations, by the name of each object, kind of groups and state machine."""
        return {key: digest for part in reversed(self._declarations) for key, digest in part.code.items()}

    @property
    def loaded_at(self) -> float:
        """When the oldest declaration in use was loaded: a library that an old process imports late does not make its
        code new.
        """
        times = {key: part.loaded_at for part in reversed(self._declarations) for key in part.code}
        return min([self.own.loaded_at, *times.values()])

    @property
    def has_main(self) -> bool:
        """Whether a web application uses one of the open workers of this build."""
        return any(part.is_main and not part.is_closed for part in self._declarations)

    @property
    def runs_own_code(self) -> bool:
        """Whether the node would call the application: a state machine, a class, or a function that makes a group."""
        return any(
            part.make_machine is not None
            or not all(
                map(
                    _objects_layer.is_ready_made,
                    [*part.classes.values(), *(make for make, _ in part.kinds.copy().values())],
                )
            )
            for part in self._declarations
        )

    @property
    def make_machine(self) -> Callable[[], StateMachine[Any]] | None:
        """The class or factory of the node's state machine, if it has one."""
        return next((part.make_machine for part in self._declarations if part.make_machine is not None), None)

    def make(self, settings: dict[str, Any], class_guard: MachineClassGuard | None) -> Node[Any]:
        """Return a new `Node` with `settings`, and with new instances of all declared objects and of the state machine.

        Objects that only closed workers declare are included as left over, because the log may have their commands.
        Raises `ConfigError` if `class_guard` refuses the state machine.
        """
        in_use = {
            name for part in self._declarations if part is self.own or not part.is_closed for name in part.classes
        }
        made = [
            part.blueprint.make(left_over=part.classes.keys() - in_use)
            for part in reversed(self._declarations)
            if part.blueprint is not None
        ]
        objects = {name: target for of_part in made for name, target in of_part.items()}
        machine: Any = None if self.make_machine is None else self.make_machine()
        node: Node[Any] = Node(**settings, objects=objects if made else None, state_machine=machine)
        if class_guard is not None and machine is not None:
            class_guard.check_machine(machine)
        return node

    def offer_kinds(self, groups: NodeGroups, *, is_on_own_thread: bool) -> dict[str, str]:
        """Give a node the kinds of groups that it lacks, which needs no new start. Return the code of all kinds.

        A node that `is_on_own_thread` from the application's loop gets only ready-made classes.
        """
        code = {key: digest for key, digest in self.code.items() if key.startswith("groups ")}
        for part in self._declarations:
            for kind, (make, replicas) in part.kinds.copy().items():
                if is_on_own_thread and not _objects_layer.is_ready_made(make):
                    groups.allow(kind, replicas or 0)  # the other workers then wait for the node's move
                elif kind not in groups.kinds:
                    groups.of_kind(kind, make, replicas)
        return code
