"""Reads annotations: those of functions and classes, type parameters, and the fields of records.

A *record* is a class with declared fields, such as a dataclass, and a *model* is one of pydantic.
"""

from __future__ import annotations

import copy
import dataclasses
import functools
import inspect
import sys
import types
import typing
from collections.abc import Callable, Iterator, Mapping
from typing import Annotated, Any, Final, Generic, Literal, NamedTuple, TypeAlias, TypeVar, cast

from .._errors import ConfigError


@functools.cache
def msgspec() -> types.ModuleType:
    """Return the module `msgspec`.

    It is imported at its first use, which a node without objects or clients never makes.
    """
    import msgspec

    return msgspec


def annotations_of(function: Callable[..., Any]) -> dict[str, Any]:
    """Return the annotations of a function. If Python cannot evaluate one of them, all are strings."""
    if sys.version_info >= (3, 14):
        try:
            return function.__annotations__
        except NameError:
            import annotationlib

            return annotationlib.get_annotations(function, format=annotationlib.Format.STRING)
    return function.__annotations__


def hints_of(what: Any, name: str) -> dict[str, Any]:
    """Return the annotations of a function or class.

    Raises `ConfigError`, which mentions `name`, if one cannot be resolved.
    """
    try:
        if inspect.isfunction(what) and str(what.__module__).startswith("aioraft."):
            return _own_hints(what).copy()
        return typing.get_type_hints(what, localns=_type_parameters_in_scope(what), include_extras=True)
    except NameError as error:
        raise _unresolved(name, error) from None


def value_of_alias(alias: Any) -> Any:
    """Return the type that a `type` statement names. Raises `ConfigError`, as `hints_of` does."""
    try:
        return alias.__value__
    except NameError as error:
        raise _unresolved(alias.__name__, error) from None


def _unresolved(name: str, error: NameError) -> ConfigError:
    return ConfigError(
        f"{name}: {error}: its annotations are needed while the program runs, so import that name outside of "
        "`if TYPE_CHECKING`"
    )


def _type_parameters_in_scope(what: Any) -> dict[str, Any] | None:
    """Return the parameters that a method's class declares as in `class Box[T]`, and its own, by their names.

    `typing` cannot find those of the class in annotations that are strings. Return None if there are none.
    """
    if not inspect.isfunction(what):
        return None
    function = inspect.unwrap(what)
    scopes: list[object] = []
    namespace: Mapping[str, Any] = getattr(function, "__globals__", {})
    for class_name in what.__qualname__.split(".")[:-1]:
        if not isinstance(owner := namespace.get(class_name), type):
            break
        scopes.append(owner)
        namespace = vars(owner)
    declared = [parameter for scope in (*scopes, function) for parameter in getattr(scope, "__type_params__", ())]
    return {parameter.__name__: parameter for parameter in declared} or None


@functools.lru_cache(1024)
def _own_hints(function: Any) -> dict[str, Any]:
    """Return the annotations of one of aioraft's own functions, from a cache.

    These never change, and those of a generic class are needed again for each of its type arguments.
    """
    return typing.get_type_hints(function, include_extras=True)


def parameters(kind: Any) -> dict[Any, Any]:
    """Return the types that replace the type parameters of `kind` and of its bases.

    `kind` is for example `Dict[int]`, or a subclass of it.
    """
    origin = cast("type[Any]", typing.get_origin(kind) or kind)
    found: dict[Any, Any] = dict(zip(getattr(origin, "__parameters__", ()), typing.get_args(kind), strict=False))
    bases: tuple[Any, ...] = vars(origin).get("__orig_bases__", origin.__bases__)
    for base in bases:
        # `NamedTuple` and `TypedDict` are written as bases, and are functions.
        if typing.get_origin(base) is not Generic and isinstance(typing.get_origin(base) or base, type):
            found |= parameters(fill_in(base, found))
    return found


def fill_in(hint: Any, known: dict[Any, Any]) -> Any:
    """Return `hint` with its type parameters replaced by the `known` types. Unknown ones mean any type."""
    if isinstance(hint, TypeVar):
        return known.get(hint, Any if hint.__bound__ is None else hint.__bound__)
    is_generic = typing.get_origin(hint) is not None or (is_model(hint) and hint.__pydantic_generic_metadata__["args"])
    free = getattr(hint, "__parameters__", ()) if is_generic else ()
    return hint[tuple(fill_in(variable, known) for variable in free)] if free else hint


def label_of(hint: Any) -> str:
    """Return the name in a type such as `Annotated[int, "cents"]`, or an empty string."""
    return next((marker for marker in getattr(hint, "__metadata__", ()) if isinstance(marker, str)), "")


Style: TypeAlias = Literal["attrs", "dataclass", "model", "named tuple", "struct", "typed dict"]
"""The kinds of records: classes with declared fields."""


def is_model(kind: object) -> bool:
    """Whether `kind` is a model class of pydantic 2. A program that has one has imported pydantic itself."""
    module = sys.modules.get("pydantic.main")
    if module is None or not isinstance(kind, type):
        return False
    return hasattr(kind, "__pydantic_generic_metadata__") and module.BaseModel in kind.__mro__


def style_of(kind: object) -> Style | None:
    """Return which kind of record a class is, or None if it is no record."""
    if not isinstance(kind, type):
        return None
    if is_model(kind):
        return "model"
    return next((style for attribute, style in _STYLE_ATTRIBUTES.items() if hasattr(kind, attribute)), None)


_STYLE_ATTRIBUTES: Final[dict[str, Style]] = {
    "__struct_fields__": "struct",
    "__dataclass_fields__": "dataclass",
    "__attrs_attrs__": "attrs",
    "__required_keys__": "typed dict",
    "_field_defaults": "named tuple",
}
"""The class attribute by which each kind of record is recognized."""


def hook_of(cls: Any) -> Callable[[Any], object] | None:
    """Return the application's function that runs once a new record has its fields, such as
    `__post_init__`; or None.
    """
    style = style_of(cls)
    if style != "model":
        hook_names = {"attrs": "__attrs_post_init__", "dataclass": "__post_init__", "struct": "__post_init__"}
        name = hook_names.get(style or "")
        return None if name is None else getattr(cls, name, None)
    hook = cls.model_post_init
    is_pydantics = inspect.unwrap(hook).__qualname__ in ("BaseModel.model_post_init", "init_private_attributes")
    return None if is_pydantics else lambda model: hook(model, None)


def setter_of(cls: type) -> Callable[[Any, str, Any], None]:
    """Return the function that sets a field of a record, even of a frozen one."""
    return msgspec().structs.force_setattr if style_of(cls) == "struct" else object.__setattr__


def field_names(cls: Any) -> list[str]:
    """Return the names of a record's fields. Its annotations need not be resolved."""
    style = style_of(cls)
    if style in ("dataclass", "attrs"):
        return [field.name for field in (dataclasses.fields(cls) if style == "dataclass" else cls.__attrs_attrs__)]
    if style == "model":
        return [*cls.model_fields]
    return [*(cls.__struct_fields__ if style == "struct" else cls._fields)]


class Field(NamedTuple):
    """A field of a record."""

    name: str
    key: str
    """Its name in encoded values."""
    hint: Any
    default: Callable[[], Any] | None
    """Returns the value that stands for a missing one. None if the field is required."""

    @property
    def is_fresh(self) -> bool:
        """Whether the default may differ between calls, and so between nodes, as that of `default_factory=uuid4`."""
        return self.default is not None and not _is_constant(self.default)


@dataclasses.dataclass
class _Constant:
    """A default factory that returns a new deep copy of one value, so that no two records share a mutable default."""

    value: Any

    def __call__(self) -> Any:
        return copy.deepcopy(self.value)


def constant(value: object) -> Callable[[], Any]:
    """Return a `Field.default` that is the same on all nodes."""
    return _Constant(value)


def _is_constant(factory: Any) -> bool:
    """Whether a default factory surely returns an equal value at every call, and so on every node."""
    if isinstance(factory, _Constant):
        return True
    if isinstance(factory, types.FunctionType):  # such as `lambda: ["new"]`, which uses no name
        return not (factory.__code__.co_names or factory.__code__.co_freevars or factory.__code__.co_argcount)
    origin = typing.get_origin(factory) or factory
    if style_of(origin) is not None:
        return not any(field.is_fresh for field in fields_of(factory))
    return isinstance(origin, type) and origin.__module__ in ("builtins", "collections", "decimal")


def fields_of(hint: Any) -> list[Field]:
    """Return the fields of a record, such as `Item` or `Job[str]`. Raises `ConfigError`, as `hints_of` does."""
    cls: Any = typing.get_origin(hint) or hint
    style = style_of(cls)
    if style == "model":
        return list(_model_fields(cls))
    hints = hints_of(cls, cls.__name__)
    known = parameters(hint)
    return [
        Field(name, key, fill_in(hints.get(name, Any), known), default)
        for name, key, default in _declared_fields(cls, style, hints)
    ]


def _declared_fields(cls: Any, style: Style | None, hints: dict[str, Any]) -> Iterator[tuple[str, str, Any]]:
    """Yield the name, the key and the default factory of each field of a record that is no model.

    A required field has None.
    """
    if style == "struct":
        for field in msgspec().structs.fields(cls):
            yield field.name, field.encode_name, _default_factory(field, msgspec().NODEFAULT)
    elif style == "dataclass":
        for field in dataclasses.fields(cls):
            yield field.name, field.name, _default_factory(field, dataclasses.MISSING)
    elif style == "attrs":
        for field in cls.__attrs_attrs__:
            is_required = field.default is sys.modules["attr"].NOTHING
            factory = getattr(field.default, "factory", None) or _Constant(field.default)
            yield field.name, field.name, None if is_required else factory
    elif style == "typed dict":
        for name, hint in hints.items():
            is_required = name in cls.__required_keys__ and typing.get_origin(hint) is not typing.NotRequired
            yield name, name, None if is_required else _Constant(msgspec().UNSET)
    else:
        for name in cls._fields:
            yield name, name, _Constant(cls._field_defaults[name]) if name in cls._field_defaults else None


def _default_factory(field: Any, missing: object) -> Any:
    """Return the default factory of a dataclass's or Struct's field; None if it is required.

    `missing` is the value with which that library marks an absent default.
    """
    if field.default_factory is not missing:
        return field.default_factory
    return None if field.default is missing else _Constant(field.default)


def _model_fields(cls: Any) -> Iterator[Field]:
    """Yield the fields of a pydantic model. Raises `ConfigError` if an annotation names an undefined class."""
    if not cls.__pydantic_complete__:  # it names a class that was defined after it
        try:
            cls.model_rebuild()
        except NameError as error:
            raise ConfigError(f"{cls.__name__}: {error}") from None
    for name, field in cls.model_fields.items():
        default: Any = None if field.is_required() else field.default_factory or _Constant(field.default)
        hint = fill_in(field.annotation, {})
        labels = [
            marker for marker in field.metadata if isinstance(marker, str)
        ]  # pydantic moves them out of `Annotated`
        yield Field(name, name, cast("Any", Annotated)[hint, labels[0]] if labels else hint, default)
