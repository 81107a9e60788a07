"""`Replicated`, the base class of replicated objects, and the code that passes their calls to a log.

An object's `Home` is the node or client that owns it. A `ClassSchema` is what its class declares: fields, tables,
commands and queries. The *registry* is the replicated list of the ready-made objects' types. Replicas store the values
of a registered object encoded, without using the application's classes.
"""

from __future__ import annotations

import asyncio
import functools
import inspect
import logging
import typing
from collections.abc import Callable, Coroutine, Iterator, Mapping
from typing import (
    TYPE_CHECKING,
    Annotated,
    Any,
    ClassVar,
    Final,
    Generic,
    Protocol,
    Self,
    TypeAlias,
    TypeVar,
    cast,
    overload,
)

from ..._binding._codec._schemas import schema_of
from ..._binding._codec._subclasses import check_classes
from ..._binding._codec._type_hints import fill_in, hints_of, parameters
from ..._binding._codec._untyped import UNDECLARED
from ..._binding._codec._values import check_encodable, decoder, plain_types, raw, writer
from ..._binding._config import DEFAULT_TIMEOUT, Timeout
from ..._binding._coordination._calls import CoordinationCalls
from ..._binding._errors import ConfigError, NodeClosedError, RaftError, describe_type, safe_repr
from ..._binding._hook_detection import signature_of
from ..._binding._log._route import Route
from ..._binding._runtime._accept_sync_nodes import SyncCalls
from ..._binding._runtime._failure_backoff import raise_after_backoff
from ..._binding._runtime._fenced_bodies import FENCED_BODIES, await_unfenced
from ..._binding._runtime._tracing import traced_call, tracing
from ..._binding._runtime._transaction_context import TRANSACTIONS
from ..._binding._state_machine import Raises, check_raises
from ..._core import Entry
from .._apply_progress import Progress
from .._evolution._convert._unknown_fields import UnknownFields
from .._log._backend import Backend, Call, backend_of
from .._log._object_log import ObjectLog
from .._log._remote_wait import RemoteWait
from .._tables._table import Table, frozen_state_error, may_change_in_place
from .._wire._headers import ObjectCommand, command_header
from ._key_type_warnings import warn_of_set_elements, warn_of_table_keys
from ._keyed_and_fenced_commands import Guards, call_in_steps, send_command
from ._round_trip_warnings import RoundTripWarnings
from ._signature import Signature
from ._traced_commands import send_traced


class Home(Protocol):
    """The owner of an object: a node, a client, or `Unattached` until the object is given to one of them."""

    @property
    def _progress(self) -> Progress:
        """How far the log is applied. It never advances where the state is on other nodes."""
        ...

    @property
    def _aioraft_log(self) -> ObjectLog | None:
        """The log of the object's commands."""
        ...

    @property
    def _aioraft_open_log(self) -> ObjectLog | None:
        """The same log as `_aioraft_log`, but None before the node or client has started, and while a command runs."""
        ...

    @property
    def _aioraft_route(self) -> Route | None:
        """The replica or session that has the object. Its log may have moved to another route since."""
        ...

    @property
    def _backend(self) -> Backend | None:
        """The back end of `route`."""
        ...

    @property
    def _aioraft_unfinished(self) -> set[asyncio.Task[None]]:
        """Calls that go on after their caller was cancelled. The node or client waits for them when it closes."""
        ...

    @property
    def _aioraft_is_frozen(self) -> bool:
        """Whether the state must not change now: no command runs, and nothing is restored."""
        ...

    @property
    def _is_gate_open(self) -> bool:
        """False while commands must behave as in format 6, so that all releases apply them alike (rule R2)."""
        ...

    @property
    def _aioraft_has_release_rules(self) -> bool:
        """In a command: whether its entry has the release's stamp. Elsewhere: whether the next command's will."""
        ...

    def _draw_salt(self) -> str:
        """In a command, once the command gate is open: return the same text on all replicas, and never again in any
        log.
        """
        ...

    def _aioraft_move_alarm(self) -> None:
        """Reschedule the next call of `wake`. Called by `wake_at`."""
        ...

    def _aioraft_remote_wait(self, target: Replicated) -> RemoteWait | None:
        """Return the means for one reader to wait for changes of `target`, if its state is on other nodes."""
        ...

    def _aioraft_refusal(self, what: str) -> RaftError:
        """Return the error for a call of `what` while `_aioraft_open_log` is None."""
        ...


class Unattached:
    """The home of an object that belongs to no node yet."""

    _aioraft_log = None
    _aioraft_route = None
    _backend = None
    _aioraft_open_log = None
    _aioraft_is_frozen = False
    _is_gate_open = True
    _aioraft_has_release_rules = True

    def __init__(self) -> None:
        self._aioraft_unfinished: set[asyncio.Task[None]] = set()
        self._progress = Progress()

    def _draw_salt(self) -> str:
        return ""

    def _aioraft_move_alarm(self) -> None:
        """Do nothing: `wake` is timed by the timestamps in a node's log, and this object has no node yet."""

    def _aioraft_remote_wait(self, target: Replicated) -> None:
        """Return None: the object's state is in this process."""

    def _aioraft_refusal(self, what: str) -> RaftError:
        error = NodeClosedError(
            f"{what}: the object belongs to no node yet: Node(..., objects={{'its name': it}}), or connect() likewise"
        )
        error._lacks_object = error._is_misuse = True
        return error


UNATTACHED: Final = Unattached()


class Replicated:
    """The base class of replicated objects. Every node has a replica, which is changed only by commands, in the same
    order on all nodes.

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

    The state consists of the attributes annotated in the class body. Allowed types are builtin ones (no sets),
    dataclasses, pydantic models, unions of those, named tuples and `msgspec.Struct`. A `list` or `dict` without a
    default starts empty. `Table` is for large dictionaries, `Local` for attributes that are not replicated. `wake_at`
    sets a timer, `wait_until` and `watch_query` follow a query's result, and `save` and `load` convert state that the
    codec cannot encode. An instance belongs to one node. Arguments of `__init__` take effect only on the first node
    that has the object: that node writes the initial values into the log, and all other nodes use them.
    """

    __slots__ = (
        "__dict__",
        "__orig_class__",
        "__weakref__",
        "_alarm",
        "_checked",
        "_home",
        "_is_remade",
        "_known_schema",
        "_made_with",
        "_name",
        "_quiet_until",
    )

    _is_replicated_class = True  # for `_state_machine`, which this module imports

    _unlisted: ClassVar[tuple[str, ...]] = ()
    """The commands and tables that only objects of the registry use. They are not announced to earlier releases."""
    _list_tables: ClassVar[tuple[str, ...]] = ()
    """The tables whose keys are consecutive positions."""

    if TYPE_CHECKING:  # hidden at run time, where these annotations would declare replicated state
        _alarm: float | None
        _registry_features: tuple[str, ...]
        _has_replaced_table: bool
        """Whether a command of a subclass has ever assigned to a table of its ready-made base class."""
        _home: Home
        _is_left_over: bool
        """Whether its node has it only because a worker of this process did, which is closed by now."""
        _is_remade: bool
        """Whether an `ObjectFactory` has made it. Only entries of earlier releases depend on that."""
        _known_schema: ClassSchema | None
        _made_with: tuple[Any, tuple[Any, ...], dict[str, Any]]
        """The class, and the arguments of `__init__`, for an `ObjectFactory`."""
        _name: str
        _quiet_until: float
        """The node proposes no entry for `_alarm` before this time. Not replicated: any entry calls a due `wake`."""
        __orig_class__: Any
    else:  # hidden from type checkers, which would allow any attribute otherwise
        _registry_features = ()
        _has_replaced_table = False
        _is_left_over = False

        def __setattr__(self, name: str, value: object) -> None:
            object.__setattr__(self, name, self._checked(self, name, value))

        def __delattr__(self, name: str) -> None:
            if not self._schema().is_method(name):
                raise ConfigError(
                    f"{type(self).__name__}.{name} belongs to the state: assign to it instead of deleting it"
                )
            object.__delattr__(self, name)

        def __class_getitem__(cls, arguments: Any) -> Any:
            subscript = getattr(super(), "__class_getitem__", None)
            if subscript is None:
                raise TypeError(f"{cls.__name__} has no type parameters")
            return _with_bound_methods(subscript(arguments))

        def __init_subclass__(cls, **kwargs: Any) -> None:
            super().__init_subclass__(**kwargs)
            cls._declared_methods = {name: member for name, member in members_of(cls).items() if is_declared(member)}
            owner = next(base for base in cls.__mro__ if "__class_getitem__" in vars(base))
            if owner is Generic:  # it comes first among the bases, and would hide the method above
                cls.__class_getitem__ = classmethod(
                    lambda kind, arguments: _with_bound_methods(super(cls, kind).__class_getitem__(arguments))
                )

    def __new__(cls, *args: Any, **kwargs: Any) -> Self:
        """Create the tables and the default values that the class declares."""
        self = super().__new__(cls)
        self._begin_unused((cls, args, kwargs), is_remade=False)
        return self

    def _begin_unused(self, made_with: tuple[Any, tuple[Any, ...], dict[str, Any]], *, is_remade: bool) -> None:
        """Give the object the state of a new one that belongs to no node.

        Every object is constructed by this and `__init__`. A subclass must add nothing in `__new__`: the object that
        a program holds is constructed again in place, when its node restarts.
        """
        object.__setattr__(self, "_made_with", made_with)
        object.__setattr__(self, "_is_remade", is_remade)
        object.__setattr__(self, "_known_schema", None)
        attributes = attributes_of(cast(Any, getattr(self, "__orig_class__", None) or type(self)))
        object.__setattr__(self, "_checked", attributes.checked)
        self._alarm = None
        self._quiet_until = 0.0
        self._home = UNATTACHED
        self._name = ""
        attributes.begin(self)

    @overload
    @classmethod
    def on(cls, node: CoordinationCalls, name: str) -> Self: ...
    @overload
    @classmethod
    def on(cls, node: SyncCalls, name: str) -> Any: ...
    @classmethod
    def on(cls, node: CoordinationCalls | SyncCalls, name: str) -> Any:
        """Return the object called `name` of a node or client. Raises `ConfigError` if the node has none of this class.

        A client returns an object for any name, whose first call fails if the nodes have no such object. It returns
        values as the class declares: `Dict[Price].on(client, "prices")` as `Price`, and `Dict[Any]` as builtin types.
        For an `aioraft.sync` node, this is equivalent to `node.object(cls, name)`, whose result type checkers infer
        more precisely.
        """
        return find_on(cls, node, name)

    # For commands and queries

    @property
    def entry(self) -> Entry:
        """The entry that is being applied; its `index` is unique to this command."""
        return self._home._progress.entry

    @property
    def now(self) -> float:
        """Cluster time in seconds: the timestamp that the leader assigned to `entry`. Inside a command it is therefore
        the same on every node. Only differences between values are meaningful.
        """
        return self.entry.timestamp

    def wake_at(self, at: float | None) -> None:
        """Schedule a call to `wake` for when cluster time (see `now`) reaches `at`. This replaces any previously
        scheduled time; None cancels it.

        Call this in commands, `wake` and `load` only. Cluster time advances even when there are no commands. Choose the
        time in a command, and let `load` only set that same time again. If a rolling deployment adds an object, each
        node calls its `load` at a different entry, so a time that `load` computed from `now` would differ between
        nodes.
        """
        if self._home._aioraft_is_frozen:
            raise frozen_state_error(f"the time of {type(self).__name__}.wake")
        if at != self._alarm:
            self._alarm = at
            self._home._aioraft_move_alarm()

    def wake(self) -> None:
        """Override this to change the object at the time set by `wake_at`. The rules for commands apply."""

    # State that the codec cannot encode

    def save(self) -> Any:
        """Override this, with `load`, if `Local` attributes have state that the codec cannot encode: return it as
        builtin types.

        Called on the event loop between two commands. The result is encoded before the next command is applied.
        """
        return None

    def load(self, saved: Any) -> None:
        """Override this to rebuild `Local` attributes. Called for a new object and after a restore, once the replicated
        attributes are set.

        `saved` is the return value of `save`, as builtin types: lists instead of tuples.
        """

    # Private

    def _schema(self) -> ClassSchema:
        """Return the `ClassSchema` of this object's class, with its type parameters."""
        return self._known_schema or class_schema_of(cast(Any, getattr(self, "__orig_class__", None) or type(self)))

    @classmethod
    def _signature_of(
        cls, function: Callable[..., Any], known: Mapping[Any, Any], what: str, raises: Any, *, is_command: bool
    ) -> Signature:
        """Return the `Signature` of a method. Ready-made classes override this to choose a subclass."""
        return Signature(function, known, what, raises)

    def _record_feature(self, use: str) -> None:
        """Record that an entry has used a feature that needs the registry. See `UsedFeatures`."""
        if use not in self._registry_features:
            self._registry_features += (use,)

    def _adopt_by(self, home: Home, name: str) -> None:
        """Make `home` the owner of this object, under `name`."""
        self._home = home
        self._name = name
        self._known_schema = self._schema()  # `__new__` lacked the type parameters

    def _prepare_load(self, tables: Mapping[str, Table[Any, Any]], *, has_new_types: bool) -> Iterator[None]:
        """Do the long work of a restore in short steps, before the state is replaced and `load` is called.

        `tables` are those of the snapshot. `has_new_types` says that it was written with other types.
        """
        return iter(())


def find_on(kind: Any, node: CoordinationCalls | SyncCalls, name: str) -> Any:
    """Do what `Replicated.on` does. `kind` may have type parameters."""
    if isinstance(node, SyncCalls):
        return cast("Any", node).object(kind, name)
    cls: Any = typing.get_origin(kind) or kind
    route = node._log.nearest
    found = None if route.backend is None else backend_of(route).find(kind, name)
    if not isinstance(found, cls):
        raise ConfigError(
            f"{cls.__name__}.on({node!r}, {safe_repr(name)}): "
            + ("it has no such object" if found is None else f"that is a {type(found).__name__}")
        )
    return found


def _with_bound_methods(kind: Any) -> Any:
    """Let `on` and `encode` of a class such as `Dict[Item]` know its type parameters. Python would pass them `Dict`."""
    own: dict[str, Any] = getattr(kind, "__dict__", {})
    if isinstance(kind, type) or "on" in own or "__origin__" not in own:
        return kind
    if getattr(kind.on, "__func__", None) is vars(Replicated)["on"].__func__:
        own["on"] = functools.partial(find_on, kind)
    for name, member in members_of(kind.__origin__).items():
        if isinstance(declared := getattr(member, "made_by", None), Declared) and declared._is_command:
            own[name] = functools.wraps(member)(functools.partial(member))
            own[name].encode = functools.partial(declared._encode_for, kind)
    return kind


def members_of(cls: type) -> dict[str, Any]:
    """Return the attributes of a class, but no mock in the place of a command or query: our caches outlive a test."""
    return {
        name: declared[name] if declared.get(name, member) is not member and not is_declared(member) else member
        for base in reversed(cls.__mro__)
        for declared in [vars(base).get("_declared_methods", {})]
        for name, member in vars(base).items()
    }


class Declared:
    """What `ClassSchema` needs of a `Command` or `Query`.

    The method in the class has that as its attribute `made_by`.
    """

    _is_command: ClassVar[bool]

    def __init__(self, function: Callable[..., Any], version: int, raises: Raises) -> None:
        self.raises = check_raises(raises)
        self.name = function.__name__
        self._functions = {version: function}
        self._signatures: dict[object, Signature] = {}

    def _encode_for(self, kind: object, name: str, /, *args: object, **kwargs: object) -> bytes:
        """Encode a command. `kind` is the class with its type parameters, or None."""
        version, function = max(self._functions.items())
        if kind not in self._signatures:
            self._signatures[kind] = Signature(function, parameters(kind) if kind else {}, function.__qualname__)
        return ObjectCommand(command_header(name, self.name, version) + self._signatures[kind].encode(args, kwargs))


def is_declared(member: object) -> bool:
    """Whether an attribute of a class is a command or a query."""
    return inspect.isfunction(member) and issubclass(type(vars(member).get("made_by")), Declared)


GUARDS: Final = "the guards"
"""The keyword under which `using` passes `Guards`. No argument can have this name."""


def command_caller(function: Callable[..., object], version: int) -> Callable[..., object]:
    """Return the method that sends a call of this command to its object's log."""
    name = function.__name__
    what = function.__qualname__
    has_own_timeout = _has_own_timeout(function)
    has_own_holding = "holding" in signature_of(function).parameters
    may_have_steps = hasattr(function, "_choose_steps")
    is_never_fenced = hasattr(function, "_is_never_fenced")

    def call(
        target: Replicated, /, *args: Any, timeout: Timeout = DEFAULT_TIMEOUT, **kwargs: Any
    ) -> Coroutine[Any, Any, Any]:
        log = target._home._aioraft_open_log
        if log is None:
            return raise_after_backoff(target._home._aioraft_refusal(what))
        if has_own_timeout and timeout is not DEFAULT_TIMEOUT:
            kwargs["timeout"], timeout = timeout, DEFAULT_TIMEOUT
        if (class_schema := target._known_schema) is not None and name in class_schema.round_trip_warnings.arguments:
            class_schema.round_trip_warnings.check(name, args, kwargs)
        if (transactions := TRANSACTIONS.get()) is not None and (
            direct := transactions.route_command(log.id, (target, name, args, kwargs))
        ):
            again = functools.partial(call, target, *args, **{"timeout": timeout, **kwargs})
            return _named(what, direct.command((target, name, args, kwargs), again))
        guards = None
        if kwargs:
            idempotency, holding = kwargs.pop(GUARDS, (None, None))
            if not has_own_holding and (given := kwargs.pop("holding", None)) is not None:
                holding = given
            if idempotency is not None or holding is not None:
                guards = Guards(idempotency, holding)
        if tracing.is_on and name[0] != "_":
            sending = send_traced(what, send, log, (target, name, args, kwargs), timeout, guards)
        elif may_have_steps or guards is not None:
            sending = send(log, (target, name, args, kwargs), timeout, guards)
        else:
            sending = log.base.send((target, name, args, kwargs), timeout)
        if is_never_fenced and FENCED_BODIES.get():
            sending = await_unfenced(sending)
        # Python's warning shows this name if the call is never awaited.
        sending.__qualname__ = what  # type: ignore[attr-defined]
        return sending

    def send(log: ObjectLog, call: Call, timeout: Timeout, guards: Guards | None) -> Coroutine[Any, Any, Any]:
        if may_have_steps and (signature := call[0]._schema().commands[name].get(version)) and signature.steps:
            return call_in_steps(log, call, timeout, guards, signature)
        return send_command(log, call, timeout, guards)

    return call


def query_caller(function: Callable[..., object]) -> Callable[..., object]:
    """Return the method that passes a call of this query to its object's log."""
    name, what = function.__name__, function.__qualname__
    has_own_timeout = _has_own_timeout(function)

    def call(
        target: Replicated,
        /,
        *args: Any,
        stale: bool = False,
        timeout: Timeout = DEFAULT_TIMEOUT,
        **kwargs: Any,
    ) -> Coroutine[Any, Any, Any]:
        log = target._home._aioraft_open_log
        if log is None:
            return raise_after_backoff(target._home._aioraft_refusal(what))
        if has_own_timeout and timeout is not DEFAULT_TIMEOUT:
            kwargs["timeout"], timeout = timeout, DEFAULT_TIMEOUT
        if (transactions := TRANSACTIONS.get()) is not None and not stale:
            direct = transactions.in_log(log.id)
            if direct is not None and direct.is_function_running and direct.is_for((target, name, args, kwargs)):
                again = functools.partial(call, target, *args, **{"timeout": timeout, **kwargs})
                return _named(what, direct.query((target, name, args, kwargs), again))
        if tracing.is_on and name[0] != "_":
            ask = functools.partial(log.query, (target, name, args, kwargs), timeout, stale)
            reading = traced_call(what, target._name, ask)
        else:
            reading = log.query((target, name, args, kwargs), timeout, stale)
        # Python's warning shows this name if the call is never awaited.
        reading.__qualname__ = what  # type: ignore[attr-defined]
        return reading

    return call


def _named(what: str, running: Coroutine[Any, Any, Any]) -> Coroutine[Any, Any, Any]:
    """Set the name that Python's warning shows if a call is never awaited."""
    running.__qualname__ = what  # type: ignore[attr-defined]
    return running


def _has_own_timeout(function: Callable[..., Any]) -> bool:
    """Whether the method has an argument called `timeout`. Then `timeout=` in a call goes to that argument."""
    return "timeout" in signature_of(function).parameters


T = TypeVar("T")

_LOCAL: Final = "each node's own"

Local: TypeAlias = Annotated[T, _LOCAL]
"""Marks an attribute that is neither replicated nor saved in snapshots: one that `load` can compute from the others, or
that only this node needs, such as `Waiters`."""


_RESERVED_NAMES: Final = frozenset({"entry", "load", "now", "on", "save", "wake", "wake_at"})
"""Names that `Replicated` itself uses."""


_INTERNAL: Final = frozenset(
    {
        "__orig_class__",
        "_alarm",
        "_registry_features",
        "_has_replaced_table",
        "_home",
        "_is_left_over",
        "_known_schema",
        "_name",
        "_quiet_until",
    }
)
"""Attributes that are not part of the state."""


@functools.cache
def _warn_of_replaced_table(table: str) -> None:
    """Log, once for each table, that a command has assigned to it.

    The history of the keys stays with the old table. Moving it would change the verdicts of released logs (rule
    R2). So transactions read the whole object from now on. Those that have read a key already miss the assignment.
    """
    logging.getLogger("aioraft.objects").warning(
        "a command assigned to %s, so transactions may miss that change, and later ones conflict with every write to "
        "the object: call its clear() and update() instead",
        table,
    )


class Attributes:
    """The state that a class declares, by the annotations in its body."""

    def __init__(self, kind: Any) -> None:
        """`kind` is the class, perhaps with type parameters. Raises `ConfigError` if it cannot be replicated."""
        cls: type[Replicated] = typing.get_origin(kind) or kind
        known = parameters(kind)
        self.kind = kind
        self.cls = cls
        variables = [variable for base in cls.__mro__ for variable in getattr(base, "__parameters__", ())]
        self.is_bare = bool(variables) and all(known.get(variable, Any) in (Any, raw()) for variable in variables)
        """Whether the class has type parameters, and all of them are left open, or left encoded."""
        self.fields: dict[str, Callable[[bytes], Any]] = {}
        self.writers: dict[str, Callable[[object], bytes]] = {}
        self.hints: dict[str, Any] = {}
        """The types of the fields, and of the values in tables."""
        self.tables: dict[str, Any] = {}
        self.keys: dict[str, Any] = {}
        """The types of the keys of tables."""
        self._empty: dict[str, Callable[[], object]] = {}
        """The attributes that start as an empty list or dict, unless they have a default."""
        self.names: set[str] = set()
        self.state: set[str] = set()
        """The names of all attributes that are replicated."""
        self._floats: set[str] = set()
        self._kind = cls.__name__
        for name, declared in hints_of(cls, cls.__name__).items():
            hint = fill_in(declared, known)
            if typing.get_origin(hint) is ClassVar or hint is ClassVar:
                continue
            self.names.add(name)
            bare = hint.__origin__ if typing.get_origin(hint) is Annotated else hint
            if (container := typing.get_origin(bare) or bare) in (list, dict):
                self._empty[name] = container
            if _LOCAL in getattr(hint, "__metadata__", ()):
                continue
            self.state.add(name)
            if (typing.get_origin(hint) or hint) is Table:
                self.keys[name], self.tables[name] = typing.get_args(hint) or (Any, Any)
                self.hints[name] = self.tables[name]
                check_encodable(self.tables[name], f"{cls.__name__}.{name}")
            else:
                check_encodable(hint, f"{cls.__name__}.{name}")
                self.fields[name], self.writers[name], self.hints[name] = decoder(hint), writer(hint), hint
                if float in plain_types(hint) and int not in plain_types(hint):
                    self._floats.add(name)
        self.members = members_of(cls)
        self.has_editable_tables = any(
            self.is_own(name) and may_change_in_place(it) for name, it in self.tables.items()
        )
        """Whether its commands and `wake` need `Edits`."""

    @functools.cached_property
    def exact_writers(self) -> dict[str, Callable[[object], bytes]]:
        """Like `writers`, but models keep their `model_fields_set`. So equal values may be encoded differently."""
        return {name: writer(self.hints[name], keeps_unset=True) for name in self.writers}

    def is_method(self, name: str) -> bool:
        """Whether this is a public method, which a test may replace on one object."""
        is_for_callers = not (name.startswith("_") or name in self.names or name in _RESERVED_NAMES)
        return is_for_callers and callable(self.members.get(name))

    def is_own(self, name: str) -> bool:
        """Whether a class of the application declares this attribute, and no ready-made one."""
        ready_made = [base for base in self.cls.__mro__ if base.__module__.startswith("aioraft.")]
        return not any(name in inspect.get_annotations(base) for base in ready_made)

    def begin(self, target: Replicated) -> None:
        """Give a new object its tables, and the default values that its class declares."""
        for name in self.tables:
            setattr(target, name, Table[Any, Any]())
        for name in self.cls._list_tables:
            getattr(target, name)._become_list()
        for name, make in self._empty.items():
            if not _has_default(type(target), name):
                setattr(target, name, make())
        for name in self.fields:
            if _has_default(type(target), name):
                setattr(target, name, self._copy_default(name, getattr(type(target), name)))

    def _copy_default(self, name: str, default: object) -> object:
        """Return the default of a field as it would be after a restore. Raises `ConfigError` if it has another type."""
        try:
            return self._copy_initial(name, default)
        except (TypeError, ValueError, OverflowError) as error:
            # Such as `dataclasses.Field`, pydantic's `FieldInfo`, and the fields of attrs and msgspec.
            if type(default).__name__ in ("Field", "FieldInfo", "_CountingAttr"):
                raise ConfigError(
                    f"{self._kind}.{name} = field(...) is not supported: assign the default itself, which each object "
                    "copies, or set it in __init__. A list or dict without a default starts empty"
                ) from None
            raise ConfigError(f"the default of {self._kind}.{name} is {describe_type(default)}: {error}") from None

    def _copy_initial(self, name: str, value: object) -> object:
        """Encode and decode the initial value of a field, which the log has only in its declared type."""
        data = self.writers[name](value)
        check_classes(schema_of(self.hints[name]), value)
        return self.fields[name](data)

    def checked(self, target: Replicated, name: str, value: object) -> object:
        """Return the value to store when `value` is assigned to an attribute. Raises `ConfigError` if the attribute is
        not declared, or if it belongs to the state and no command runs.
        """
        if name in self.state and target._home._aioraft_is_frozen:
            raise frozen_state_error(f"{self._kind}.{name}")
        if name in self.tables:
            return self._as_table(target, name, value)
        if name in self._floats:
            return float(value) if type(value) is int else value  # as it would be after a restore
        if name not in self.names and name not in _INTERNAL and not (callable(value) and self.is_method(name)):
            raise ConfigError(
                f"{self._kind}.{name} is not declared, so no snapshot would hold it: write `{name}: <its type>` into "
                "the body of the class, with Local[...] if it is not replicated"
            )
        return value

    def _as_table(self, target: Replicated, name: str, value: object) -> Table[Any, Any]:
        """Return the table for an assigned table or mapping. Snapshots and the declared type need a `Table`."""
        rows: Any = value
        if not isinstance(value, Mapping):
            raise TypeError(
                f"{self._kind}.{name} is a Table, and cannot be {describe_type(value)}: assign a dict or a Table"
            )
        if rows is getattr(target, name, None):
            return cast("Table[Any, Any]", rows)
        if target._home is not UNATTACHED and not self.is_own(name):
            target._has_replaced_table = True
            _warn_of_replaced_table(f"{self._kind}.{name}")
        # A new table is used as it is. The table of another field is copied. If two fields shared one, a node that has
        # restored a snapshot would behave differently, because there each field has its own.
        table: Table[Any, Any] = rows if isinstance(value, Table) and rows._is_new() else Table()
        if target._home is not UNATTACHED:
            table._attach(target._home, self.tables[name], is_own=self.is_own(name))
        table.update(dict(rows))  # encodes the values by the declared type
        return table

    def check_assigned(self, target: Replicated, names: set[str]) -> None:
        """Raise `ConfigError` if one of these attributes has no value."""
        for name in sorted(name for name in names if not hasattr(target, name)):
            place = "__init__" if name in self.state else "__init__ or load"
            raise ConfigError(f"{type(target).__name__}.{name} is declared and has no value: set it in {place}")

    def check(self, target: Replicated) -> None:
        """Raise `ConfigError` unless a new object has a value of the right type for each attribute."""
        kind = type(target).__name__
        has_own_load = not self.members["load"].__module__.startswith("aioraft.")
        self.check_assigned(target, self.state if has_own_load else self.names)  # `Objects` checks again after `load`
        for name in self.fields:
            try:
                self._copy_initial(name, getattr(target, name))
            except (TypeError, ValueError, OverflowError) as error:
                raise ConfigError(f"{kind}.{name} is {describe_type(getattr(target, name))}: {error}") from None
        for name in self.tables:
            if getattr(target, name):
                raise ConfigError(f"{kind}.{name} has rows already: a Table begins empty; fill it by a command")


class ClassSchema(Attributes):
    """All that a class declares: its state, its commands and its queries."""

    def __init__(self, kind: Any) -> None:
        super().__init__(kind)
        cls = self.cls
        known = parameters(kind)
        self.commands: dict[str, dict[int, Signature]] = {}
        self.queries: dict[str, Signature] = {}
        for name, member in self.members.items():
            what = f"{cls.__name__}.{name}"
            value = getattr(member, "made_by", None)
            if not isinstance(value, Declared):
                continue
            if name in _RESERVED_NAMES:
                raise ConfigError(f"{what}: every replicated object already has a {name}: rename the method")
            newest_first = {
                version: cls._signature_of(function, known, what, value.raises, is_command=value._is_command)
                for version, function in sorted(value._functions.items(), reverse=True)
            }
            if value._is_command:
                self.commands[name] = newest_first
            else:
                [self.queries[name]] = newest_first.values()
        own = {name for name in self.commands if not self.members[name].__module__.startswith("aioraft.")}
        self.listed = {
            name: versions for name, versions in self.commands.items() if name not in cls._unlisted or name in own
        }
        """The commands that an announcement lists."""
        self.round_trip_warnings = RoundTripWarnings(kind, self.commands)
        if open_parameters := _open_parameters(kind):
            for versions in self.commands.values():
                for signature in versions.values():
                    signature.refuse_untyped_changes(known | dict.fromkeys(open_parameters, UNDECLARED))


def _open_parameters(kind: Any) -> list[Any]:
    """Return the type parameters of a class and its bases for which no type is given, not even `Any`."""
    if typing.get_origin(kind) is not None:
        return []
    own = getattr(kind, "__parameters__", ())
    if own:
        # A base may call a parameter by another name, so all those count that depend on the class's own.
        given = parameters(kind[tuple(UNDECLARED for _ in own)])
        # A parameter with another bound than that of a table's keys stands for its bound, which is a declared type.
        return [it for it, hint in given.items() if hint == UNDECLARED and fill_in(it, {}) in (Any, str | int)]
    bases: tuple[Any, ...] = kind.__dict__.get("__orig_bases__", kind.__bases__)
    return [parameter for base in bases for parameter in _open_parameters(base)]


def _has_default(cls: type, name: str) -> bool:
    """Whether the class has a default value for a field.

    A method does not count: a later release may add one with the name of a subclass's field, such as `count`.
    """
    return hasattr(cls, name) and not inspect.isfunction(getattr(cls, name))


@functools.cache
def class_schema_of(kind: Any) -> ClassSchema:
    return ClassSchema(kind)


@functools.cache
def attributes_of(kind: Any) -> Attributes:
    """Return the state that a class declares.

    A ready-made class gets no full `ClassSchema` here: `Dict[int]()` begins as a bare `Dict`, whose methods need
    neither codecs nor a check.
    """
    return Attributes(kind) if kind.__module__.startswith("aioraft.objects.") else class_schema_of(kind)


def tables_of(target: Replicated) -> dict[str, Table[Any, Any]]:
    return {name: getattr(target, name) for name in target._schema().tables}


def unknown_fields_of(target: Replicated) -> dict[str, UnknownFields]:
    """Return the `UnknownFields` of those tables that have any, by the tables' names."""
    found = {name: table._originals for name, table in tables_of(target).items()}
    return {name: unknown for name, unknown in found.items() if unknown is not None and unknown.rows}


def check_objects(objects: Mapping[str, Replicated]) -> Mapping[str, Replicated]:
    """Return `objects`; raises `ConfigError` unless it is a mapping from names to objects."""
    if not isinstance(objects, Mapping):
        raise ConfigError(
            f"objects = {safe_repr(objects)}: it must be a dict of objects by their names, which are the same on all "
            'nodes, such as {"prices": Dict[float]()}'
        )
    return objects


def check_object_name(name: object) -> None:
    """Raise `ConfigError` if no object can have this name."""
    if not isinstance(name, str) or not name:
        raise ConfigError(f"objects: {safe_repr(name)} is not a name: use a string")


def check_target(name: object, target: object) -> None:
    """Raise `ConfigError` if `target` cannot be an object of a node."""
    check_object_name(name)
    if isinstance(target, type) or not isinstance(target, Replicated):
        raise ConfigError(f"objects[{name!r}] = {safe_repr(target)}: it must be an instance of a Replicated class")
    if target._home is not UNATTACHED:
        raise ConfigError(f"objects[{name!r}] already belongs to another node: create a separate instance per node")
    class_schema = target._schema()
    class_schema.check(target)
    if not target._is_remade:  # otherwise its original has warned, at a line of the application
        # Of the ready-made classes, only `Set` lets the application choose the type of a table's keys.
        for table, hint in class_schema.keys.items():
            if class_schema.is_own(table):
                warn_of_table_keys(f"{class_schema.cls.__name__}.{table}", hint)
            else:
                warn_of_set_elements(repr(name), hint)
