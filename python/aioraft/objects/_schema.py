"""What a Replicated class declares: its state (`Schema`), and what its methods take and return (`Signature`)."""

from __future__ import annotations

import functools
import inspect
import re
import types
import typing
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Annotated, Any, ClassVar, Final, Generic, TypeAlias, TypeVar, cast

from .._errors import ConfigError, kind_of
from ._commands import Command, Query
from ._values import ARGUMENT_LEVELS_MAX, Table, changed_outside, check, decoder, encoder, plain_types, writer

if TYPE_CHECKING:
    from collections.abc import Callable

    from ._replicated import Replicated

__all__ = [
    "Fields",
    "InitialFields",
    "Local",
    "Schema",
    "Signature",
    "check_fields",
    "fill_in",
    "hints_of",
    "parameters",
    "read_fields",
    "schema_of",
    "write_fields",
]


def hints_of(what: Any, name: str) -> dict[str, Any]:
    """Return the annotations of a function or class. Raises `ConfigError`, which mentions `name`, if one cannot be
    resolved.
    """
    try:
        return typing.get_type_hints(what, include_extras=True)
    except NameError as error:
        raise ConfigError(
            f"{name}: {error}: its annotations are needed while the program runs, so import that name outside of "
            "`if TYPE_CHECKING`"
        ) from None


def parameters(kind: Any) -> dict[Any, Any]:
    """Return the types that replace the type parameters of `kind` and of its bases. `kind` is for example `Dict[int]`,
    or a subclass of it.
    """
    origin = cast("type[Any]", typing.get_origin(kind) or kind)
    found: dict[Any, Any] = dict(zip(getattr(origin, "__parameters__", ()), typing.get_args(kind), strict=False))
    bases: tuple[Any, ...] = vars(origin).get("__orig_bases__", origin.__bases__)
    for base in bases:
        if typing.get_origin(base) is not Generic:
            found |= parameters(fill_in(base, found))
    return found


def fill_in(hint: Any, known: dict[Any, Any]) -> Any:
    """Return `hint` with its type parameters replaced by the `known` types. Unknown ones mean any type."""
    if isinstance(hint, TypeVar):
        return known.get(hint, Any if hint.__bound__ is None else hint.__bound__)
    free = getattr(hint, "__parameters__", ()) if typing.get_origin(hint) is not None else ()
    return hint[tuple(fill_in(one, known) for one in free)] if free else hint


_PLACE: Final = re.compile(r" - at `\$\[(\d+)\]")


class Signature:
    """Encodes and decodes the arguments of one method by its annotations, and converts its results to the declared
    type.
    """

    def __init__(self, function: Callable[..., Any], known: Mapping[Any, Any], what: str) -> None:
        """`known` has the type parameters of the class. Raises `ConfigError`, which mentions `what`, for types that
        cannot be encoded.
        """
        hints = {name: fill_in(hint, dict(known)) for name, hint in hints_of(function, what).items()}
        signature = inspect.signature(function)
        _, *taken = signature.parameters.values()
        by_name = [parameter.name for parameter in taken if parameter.kind is parameter.KEYWORD_ONLY]
        for parameter in taken:
            if parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD, parameter.POSITIONAL_ONLY):
                raise ConfigError(f"{what}: its argument {parameter.name} must be an ordinary one, without * or /")
            check(hints.get(parameter.name, Any), f"{what}: its argument {parameter.name}")
        self.what = what
        self.function = _in_place(function, len(taken) - len(by_name), by_name) if by_name else function
        """Takes the object, then all arguments by position."""
        self.count = len(taken)
        self._names = [parameter.name for parameter in taken]
        self.defaults = {one.name: one.default for one in taken if one.default is not one.empty}
        # The defaults of the arguments that are missing, by the number of given ones. Most calls need no more than
        # this.
        self._rests = {}
        if not by_name:
            defaults = tuple(self.defaults.values())
            self._rests = {len(taken) - count: defaults[len(defaults) - count :] for count in range(len(defaults) + 1)}
        self._by_place = len(taken) - len(by_name)
        self._signature = signature.replace(parameters=taken)
        self.hints = {name: hints.get(name, Any) for name in self._names}
        """The types of the arguments, by their names."""
        self.required = [name for name in self._names if name not in self.defaults]
        self.hint = hints.get("return", Any)
        """The type of the result."""
        check(self.hint, f"{what}: what it returns", sets=True)
        arguments = types.GenericAlias(tuple, tuple(hints.get(name, Any) for name in self._names))
        self.decode: Callable[[bytes], Sequence[Any]] = decoder(arguments)
        self._write = writer(arguments, ARGUMENT_LEVELS_MAX)
        self._write_result = writer(self.hint)
        self.read: Callable[[bytes], Any] = decoder(self.hint)
        """Decodes a result; raises ValueError if it has another type."""
        self.plain = plain_types(self.hint)
        """Results of these types need no `copy`."""

    def encode(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> bytes:
        """Encode the arguments of a call; raises TypeError if the method does not take them."""
        rest = None if kwargs else self._rests.get(len(args))
        args = self._complete(args, kwargs) if rest is None else args + rest
        try:
            data = self._write(args)
            self.decode(data)  # as every node will
        except Exception as error:
            raise TypeError(f"{self.what}: {self._named(str(error))}; nothing was sent") from None
        return data

    def read_arguments(self, data: bytes) -> Sequence[Any]:
        """Decode arguments from a client; raises TypeError if they do not fit the annotations on this node."""
        try:
            return self.decode(data)
        except ValueError as error:
            raise TypeError(f"{self.what}: {self._named(str(error))}; nothing was sent") from None

    def copy(self, result: Any) -> Any:
        """Encode and decode a result: the copy has the declared type."""
        try:
            return self.read(self._write_result(result))
        except (TypeError, ValueError, OverflowError) as error:
            raise TypeError(f"{self.what} returned {kind_of(result)}, where {self.hint} is declared: {error}") from None

    def _complete(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> tuple[Any, ...]:
        """Return all arguments by position, including those given by name and the defaults."""
        left = dict(kwargs)
        try:
            rest = [left.pop(name) if name in left else self.defaults[name] for name in self._names[len(args) :]]
            if not left and len(args) <= self._by_place:
                return (*args, *rest)
        except KeyError:  # an argument without a default is missing
            pass
        try:
            bound = self._signature.bind(*args, **kwargs)  # slow, but its error says what is wrong
        except TypeError as error:
            raise TypeError(f"{self.what}: {error}; nothing was sent") from None
        return tuple(bound.arguments.values())

    def _named(self, error: str) -> str:
        """Replace the position of an argument by its name, in an error message of msgspec."""
        place = _PLACE.search(error)
        return error if place is None else _PLACE.sub(f" - at `{self._names[int(place[1])]}", error)


def _in_place(function: Callable[..., Any], count: int, by_name: list[str]) -> Callable[..., Any]:
    """Return a function that takes its keyword-only arguments by position, after the `count` others."""

    @functools.wraps(function)
    def call(target: object, *args: Any) -> Any:
        return function(target, *args[:count], **dict(zip(by_name, args[count:], strict=True)))

    return call


T = TypeVar("T")

_LOCAL: Final = "each node's own"

Local: TypeAlias = Annotated[T, _LOCAL]
"""Marks an attribute that is not replicated, and in no snapshot: one that `load` can compute from the others, or that
only this node needs, such as `Waiters`."""


_TAKEN: Final = frozenset({"entry", "load", "now", "on", "save", "wake", "wake_at"})
"""Names that `Replicated` itself uses."""


_OURS: Final = frozenset({"__orig_class__", "_alarm", "_home", "_name"})
"""Attributes that are no part of the state."""


class Schema:
    """What a class declares: its state, by the annotations in its body, and its commands and queries."""

    def __init__(self, kind: Any) -> None:
        """`kind` is the class, perhaps with type parameters. Raises `ConfigError` if it cannot be replicated."""
        cls: type[Replicated] = typing.get_origin(kind) or kind
        known = parameters(kind)
        self.fields: dict[str, Callable[[bytes], Any]] = {}
        self.writers: dict[str, Callable[[object], bytes]] = {}
        self.hints: dict[str, Any] = {}
        """The types of the fields, and of the values in tables."""
        self.tables: dict[str, Any] = {}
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
            if _LOCAL in getattr(hint, "__metadata__", ()):
                continue
            self.state.add(name)
            if (typing.get_origin(hint) or hint) is Table:
                self.hints[name] = self.tables[name] = (typing.get_args(hint) or (Any, Any))[1]
                check(self.tables[name], f"{cls.__name__}.{name}")
            else:
                check(hint, f"{cls.__name__}.{name}")
                self.fields[name], self.writers[name], self.hints[name] = decoder(hint), writer(hint), hint
                if float in plain_types(hint) and int not in plain_types(hint):
                    self._floats.add(name)
        self.commands: dict[str, dict[int, Signature]] = {}
        self.queries: dict[str, Signature] = {}
        members = {name: value for base in reversed(cls.__mro__) for name, value in vars(base).items()}
        for name, member in members.items():
            what, value = f"{cls.__name__}.{name}", getattr(member, "made_by", None)
            if isinstance(value, Command | Query) and name in _TAKEN:
                raise ConfigError(f"{what}: every replicated object has a {name} already: call it otherwise")
            if isinstance(value, Command):
                newest_first = sorted(value.functions.items(), reverse=True)
                self.commands[name] = {version: Signature(function, known, what) for version, function in newest_first}
            elif isinstance(value, Query):
                self.queries[name] = Signature(value.function, known, what)

    def begin(self, target: Replicated) -> None:
        """Give a new object its tables, and the default values that its class declares."""
        for name in self.tables:
            setattr(target, name, Table[Any, Any]())
        for name, read in self.fields.items():
            if hasattr(type(target), name):
                default = getattr(type(target), name)
                setattr(target, name, read(encoder()(default)))  # a copy, as after a restore

    def checked(self, target: Replicated, name: str, value: object) -> object:
        """Return the value to store when `value` is assigned to an attribute. Raises `ConfigError` if the attribute is
        not declared, or if it belongs to the state and no command runs.
        """
        if name in self.state and target._home.is_frozen:
            raise changed_outside(f"{self._kind}.{name}")
        if name in self._floats:
            return float(value) if type(value) is int else value  # as it would be after a restore
        if name not in self.names and name not in _OURS:
            raise ConfigError(
                f"{self._kind}.{name} is not declared, so no snapshot would hold it: write `{name}: <its type>` into "
                "the body of the class, with Local[...] if it is each node's own"
            )
        return value

    def check(self, target: Replicated) -> None:
        """Raise `ConfigError` unless a new object has a value of the right type for each attribute."""
        kind = type(target).__name__
        for name in sorted(name for name in self.names if not hasattr(target, name)):
            raise ConfigError(f"{kind}.{name} is declared and has no value: set it in __init__")
        for name, read in self.fields.items():
            try:
                read(self.writers[name](getattr(target, name)))
            except (TypeError, ValueError, OverflowError) as error:
                raise ConfigError(f"{kind}.{name} is {kind_of(getattr(target, name))}: {error}") from None
        for name in self.tables:
            if getattr(target, name):
                raise ConfigError(f"{kind}.{name} has rows already: a Table begins empty; fill it by a command")


@functools.cache
def schema_of(kind: Any) -> Schema:
    return Schema(kind)


Fields: TypeAlias = dict[str, bytes]

_SAVED: Final = ""
"""The key, among the fields, of what `Replicated.save` returns."""


def write_fields(target: Replicated) -> Fields:
    """Return the encoded fields of an object; raises TypeError if one cannot be encoded."""
    written: Fields = {}
    for name, write_field in target._schema().writers.items():
        try:
            written[name] = write_field(getattr(target, name))
        except (TypeError, ValueError, OverflowError) as error:
            raise _unreadable(target, name, error) from None
    written[_SAVED] = _saved_writer()(target.save())
    return written


@functools.cache
def _saved_writer() -> Callable[[object], bytes]:
    return writer(Any)


def check_fields(target: Replicated, names: Iterable[str]) -> None:
    """Raise TypeError if a field can be encoded, but not decoded again as its declared type."""
    known = target._schema().fields
    for name in known.keys() & set(names):
        try:
            known[name](encoder()(getattr(target, name)))
        except ValueError as error:
            raise _unreadable(target, name, error) from None


def read_fields(target: Replicated, fields: Fields) -> Any:
    """Set the fields of an object from encoded ones; return the argument for its `load`."""
    for name, decode in target._schema().fields.items():
        try:
            setattr(target, name, decode(fields[name]))
        except ValueError as error:
            raise ConfigError(
                f"an earlier build of the program has stored {type(target).__name__}.{name} with another type "
                f"({error}): give the field a name that none has had"
            ) from error
    return decoder(Any)(fields[_SAVED])


def _unreadable(target: Replicated, name: str, error: Exception) -> TypeError:
    value = kind_of(getattr(target, name))
    return TypeError(
        f"{type(target).__name__}.{name} is {value}, which cannot be read again as what is declared: {error}"
    )


class InitialFields:
    """The initial values of the fields of new objects. All nodes use those of the first node that wrote them into the
    log.

    So a default, or an argument of `__init__`, may differ between nodes, or change in a later build.
    """

    def __init__(self, targets: Mapping[str, Replicated]) -> None:
        self._targets = targets
        self.fields = {name: write_fields(target) for name, target in targets.items()}
        self.said: dict[str, Fields] = {}
        """All initial values from the log, including those of objects and fields that this build does not have."""

    def receive(self, said: Mapping[str, Fields]) -> None:
        """Add the fields that no earlier note had. No command has used them yet: a command waits for the notes of
        the voters, and those that know it have its fields.
        """
        for name, fields in said.items():
            before = self.said.setdefault(name, {})
            fresh = {field: data for field, data in fields.items() if field not in before}
            before |= fresh
            if name in self._targets:
                self._take_over(name, fresh)

    def _take_over(self, name: str, fresh: Fields) -> None:
        new, target = self.fields[name], self._targets[name]
        changed = {field: data for field, data in fresh.items() if new.get(field, data) != data}
        if changed:
            new |= changed
            target.load(read_fields(target, write_fields(target) | changed))

    def restore(self, said: dict[str, Fields]) -> None:
        """Replace the values from the log by those in a snapshot."""
        self.said = said
        for name, new in self.fields.items():
            new |= {field: data for field, data in said.get(name, {}).items() if field in new}
