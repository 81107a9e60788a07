"""`Replicated`: the base class of replicated objects."""

from __future__ import annotations

from collections.abc import Coroutine
from typing import TYPE_CHECKING, Any, Final, Protocol, Self

from .._config import Timeout
from .._core import Entry
from .._errors import ConfigError, NodeClosedError, RaftError, shown
from ._schema import Schema, schema_of
from ._values import changed_outside

if TYPE_CHECKING:
    import asyncio

    from .._calls import Calls
    from .._core import Core
    from ._remote import Remote

__all__ = ["UNATTACHED", "Home", "Replicated"]


class Home(Protocol):
    """What an object belongs to: a node, a client, or nothing yet."""

    entry: Entry
    """The entry that is being applied, or was applied last."""

    @property
    def remote(self) -> Remote | None:
        """The client's connection, for an object whose state is on the nodes. None on a node."""
        ...

    @property
    def open_caller(self) -> Sender | None:
        """What sends the object's calls. None before the node or client has started, and while a command runs."""
        ...

    @property
    def unfinished(self) -> set[asyncio.Task[None]]:
        """Calls that go on after their caller was cancelled. The node or client waits for them when it closes."""
        ...

    @property
    def is_frozen(self) -> bool:
        """Whether the state must not change now: no command runs, and nothing is restored."""
        ...

    def move_alarm(self) -> None:
        """Called by `wake_at`."""
        ...

    def refusal(self, what: str) -> RaftError:
        """Return the error for a call of `what` while there is no open caller."""
        ...


class Unattached:
    """The home of an object that belongs to no node yet."""

    entry = Entry(0, 0, b"")
    remote = None
    open_caller = None
    is_frozen = False

    def __init__(self) -> None:
        self.unfinished: set[asyncio.Task[None]] = set()

    def move_alarm(self) -> None:
        """Do nothing: without a node there is no replicated time."""

    def refusal(self, what: str) -> RaftError:
        return NodeClosedError(
            f"{what}: the object belongs to no node yet: Node(..., objects={{'its name': it}}), or connect() likewise"
        )


UNATTACHED: Final = Unattached()


class Sender(Protocol):
    """What sends the calls of objects: a node's `Caller`, or a client's `Remote`."""

    @property
    def core(self) -> Core:
        """The node or client itself."""
        ...

    def command(
        self, target: Replicated, name: str, args: tuple[Any, ...], kwargs: dict[str, Any], timeout: Timeout
    ) -> Coroutine[Any, Any, Any]:
        """Propose a command; return its result once the node has applied it."""
        ...

    def query(
        self,
        target: Replicated,
        name: str,
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
        timeout: Timeout,
        *,
        stale: bool,
    ) -> Coroutine[Any, Any, Any]:
        """Return the result of a query."""
        ...

    def future(self) -> asyncio.Future[None]:
        """Return a future that fails when the node or client ends."""
        ...


class Replicated:
    """The base class of replicated objects. Every node has a copy, which only commands change, in the same order
    everywhere.

    ```python
    class Counter(aioraft.Replicated):
        total: int = 0

        @aioraft.command
        def add(self, n: int) -> int:
            self.total += n
            return self.total


    counter = Counter()
    async with aioraft.Node(..., objects={"hits": counter}):
        print(await counter.add(5))
    ```

    The state is what the class body annotates. Allowed types are builtin ones (no sets), dataclasses, named tuples and
    `msgspec.Struct`. `Table` is for large dictionaries, `Local` for attributes that are not replicated. `wake_at` sets
    a timer, `Waiters` let tasks wait for a condition without polling, and `save` and `load` convert state that the
    codec cannot write. An instance belongs to one node. Arguments of `__init__` take effect only on the first node that
    has the object: then the values are in the log.
    """

    __slots__ = ("__dict__", "__orig_class__", "__weakref__", "_alarm", "_checked", "_home", "_name")

    if TYPE_CHECKING:  # hidden at run time, when annotations declare the state
        _alarm: float | None
        _home: Home
        _name: str
        __orig_class__: Any
    else:  # hidden from type checkers, which would allow any attribute otherwise

        def __setattr__(self, name: str, value: object) -> None:
            object.__setattr__(self, name, self._checked(self, name, value))

        def __delattr__(self, name: str) -> None:
            raise ConfigError(f"{type(self).__name__}.{name} belongs to the state: assign to it instead of deleting it")

    def __new__(cls, *args: Any, **kwargs: Any) -> Self:
        """Create the tables and the default values that the class declares."""
        self = super().__new__(cls)
        object.__setattr__(self, "_checked", self._schema().checked)
        self._alarm = None
        self._home = UNATTACHED
        self._name = ""
        self._schema().begin(self)
        return self

    @classmethod
    def on(cls, node: Calls[Any], name: str) -> Self:
        """Return the object called `name` of a node or client. Raises `ConfigError` if the node has none of this class.

        A client returns an object for any name, whose first call fails if the nodes have none. It gets values of your
        own classes as builtin types, unless it was given `Dict[Price]()` when it was connected.
        """
        found = node._find_object(cls, name)
        if not isinstance(found, cls):
            raise ConfigError(
                f"{cls.__name__}.on({node!r}, {shown(name)}): "
                + ("it has no such object" if found is None else f"that is a {type(found).__name__}")
            )
        return found

    # For commands and queries

    @property
    def entry(self) -> Entry:
        """The entry that is being applied; its `index` is a number that no other command has."""
        return self._home.entry

    @property
    def now(self) -> float:
        """Replicated time in seconds, which inside a command is the same on every node. Only differences mean
        anything.
        """
        return self.entry.timestamp

    def wake_at(self, at: float | None) -> None:
        """Have `wake` called when replicated time (see `now`) has reached `at`, and not at the former time. None:
        never.

        Call this in commands, `wake` and `load` only. Replicated time advances even when there are no commands. Let a
        command set the first time, and `load` only repeat it: in an upgrade, nodes load a new object one after another.
        """
        if self._home.is_frozen:
            raise changed_outside(f"the time of {type(self).__name__}.wake")
        if at != self._alarm:
            self._alarm = at
            self._home.move_alarm()

    def wake(self) -> None:
        """Override this to change the object at the time that `wake_at` has set. The rules of commands apply."""

    # State that the codec cannot encode

    def save(self) -> Any:
        """Override this, with `load`, if `Local` attributes have state that the codec cannot encode: return it as
        builtin types.

        Called on the event loop between two commands. The result is encoded before the next command is applied.
        """
        return None

    def load(self, saved: Any) -> None:
        """Override this to rebuild `Local` attributes. Called for a new object and after a restore, when all others are
        set.

        `saved` is what `save` returned, as builtin types: lists in the place of tuples.
        """

    # Private

    def _schema(self) -> Schema:
        kind: Any = getattr(self, "__orig_class__", None) or type(self)
        return schema_of(kind)
