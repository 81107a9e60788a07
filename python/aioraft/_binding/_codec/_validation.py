"""Validates the arguments of a call in the caller's process, while it *lowers* them into values that msgspec can
encode.

It rejects an instance that would be read back as something else, and validates builtin types as the declared type. An
instance is not validated again.

A *record* is a class with declared fields, such as a dataclass, and a *model* is one of pydantic. A record that is
encoded as an array is a *row*. A function that lowers values of one type is a *lowerer*.

A `Schema` describes a type. Its `parts` are the schemas of its fields or items, and its `style` names the kind of
record, or is None for other types. `validated_as` is its annotation if pydantic has a validator for that, as for
`PositiveInt`. `scalar` is set for a class, such as a URL, that is stored as one builtin value. `style_of` returns None
for a class that is no record. A dict can name the class for which it stands under the key `TAG`.
"""

from __future__ import annotations

import contextlib
import enum
import functools
import importlib
import inspect
from collections.abc import Callable, Sequence
from typing import Any, Final, Literal, TypeAlias, TypeVar

from ._composite_decoding import Reading, at_step, placed
from ._lowering import Lower, Lowering, classes_of, encoder, unchanged
from ._record_construction import bare_maker
from ._schemas import TAG, UNSET_KEY, VALUE_KEY, Schema, is_labelled
from ._subclasses import loss_of_subclass
from ._type_hints import field_names, hook_of, style_of
from ._untyped import check_items, check_untyped, is_untyped

F = TypeVar("F", bound=Callable[..., Any])

Role: TypeAlias = Literal["expected", "key", "stored"]
"""An argument that only names a stored value, which may not be valid any more. An expected value is taken as it is. A
key is normalized by its validators, as when it was stored, unless they refuse it. "stored" marks values
that were read, and are written back as they are."""

_RESERVED_KEYS: Final = frozenset({TAG, UNSET_KEY})


def looks_up(key: str = "", *, expected: str = "", stored: str = "") -> Callable[[F], F]:
    """Return a decorator that names the parameters of a method that have each `Role`.

    Put it below `@command` or `@query`.
    """

    def mark(function: F) -> F:
        """Store the roles on the function, for `roles_of`."""
        function.__dict__["_roles"] = {key: "key", expected: "expected", stored: "stored"}
        return function

    return mark


def roles_of(function: Callable[..., Any]) -> dict[str, Role]:
    """Return the roles that `looks_up` has given to a function's parameters, by their names."""
    return getattr(function, "_roles", {})


class Validation(Lowering):
    """Builds lowerers that also validate. They raise ValueError with the path of the invalid part, or whatever the
    application's validators raise.
    """

    def __init__(self, root: Schema, roles: Sequence[Role | None], *, keeps_unset: bool) -> None:
        """`roles` are those of the parts of `root`, if that is a tuple of arguments."""
        super().__init__(keeps_unset=keeps_unset)
        arguments = zip(root.parts.values(), roles, strict=False)
        self._roles = {part: role for argument, role in arguments for part in argument.walk()}
        self._covered = {part for record in root.walk() if record.style is not None for part in record.walk()}
        """The types that are validated as a part of another one."""

    def of(self, schema: Schema) -> Lower:
        """Return the lowerer for a type. It first checks an enum's class, or runs the type's pydantic validator."""
        if schema.kind == "enum":
            return functools.partial(_check_enum, schema)
        if schema.kind == "Any" and self._must_come_back(schema):
            return check_untyped
        if not self._has_validator(schema):
            return super().of(schema)
        try:
            validate = _validator(schema.validated_as)
        except importlib.import_module("pydantic").PydanticUserError:  # it contains a class that pydantic does not know
            return super().of(schema)
        self._covered |= {*schema.walk()} - {schema}
        lower = super().of(schema)
        is_key = self._roles.get(schema) == "key"
        instances = tuple(
            cls for member in schema.members if member.scalar or member.style for cls in classes_of(member)
        )

        def validate_and_lower(value: Any) -> Any:
            """Validate a value, unless it is an instance already, and lower it.

            A key that fails validation is taken as it is.
            """
            try:
                value = value if isinstance(value, instances) else validate(value)
            except ValueError:
                if not is_key:
                    raise
            return lower(value)

        return validate_and_lower

    def _has_validator(self, schema: Schema) -> bool:
        """Whether pydantic must validate this type here: not if an enclosing type covers it, or its `Role`
        exempts it.
        """
        # A scalar such as a URL is validated anyway: text that is given for it cannot be a value that was read.
        is_as_read = self._roles.get(schema) in ("expected", "stored") and schema.scalar is None
        return schema.validated_as is not None and schema not in self._covered and not is_as_read

    def _needs_lowering(self, schema: Schema) -> bool:
        """Whether this type needs a conversion or a check. Records and enums always need a check."""
        return (
            bool(schema.style)
            or schema.kind == "enum"
            or self._has_validator(schema)
            or self._must_come_back(schema)
            or super()._needs_lowering(schema)
        )

    def _must_come_back(self, schema: Schema) -> bool:
        """Whether the values of this type are stored without a declared type, and so must be read back as they are."""
        return is_untyped(schema) and self._roles.get(schema) is None

    def _list_lowerer(self, schema: Schema) -> Lower:
        """Return the lowerer for a list, a set, or a tuple of any length, which checks the items of an untyped one."""
        lower = super()._list_lowerer(schema)
        if not self._must_come_back(schema):
            return lower
        return (lambda value: lower(check_items(value))) if schema.is_set else check_items

    def _dict_lowerer(self, schema: Schema) -> Lower:
        """Return the lowerer for a dict, which checks the keys and values of an untyped one."""
        return check_items if self._must_come_back(schema) else super()._dict_lowerer(schema)

    def _part_lowerer(self, schema: Schema, key: str) -> Lower:
        """Return the lowerer for the field or item type under `key`, whose errors name that field or position."""
        lower = super()._part_lowerer(schema, key)
        step = f".{key}" if schema.style else f"[{key}]"

        def lower_part(value: Any) -> Any:
            """Lower the part, and add its step to the path in any ValueError."""
            try:
                return lower(value)
            except ValueError as error:
                raise placed(error, step) from None

        return lower if lower is unchanged or schema.kind in ("list", "dict") else lower_part

    def _record_lowerer(self, schema: Schema, *, as_builtin: bool) -> Lower:
        """Return the lowerer for a record, which first checks or converts a value that is not exactly of the record's
        class.
        """
        lower = super()._record_lowerer(schema, as_builtin=as_builtin)
        cls = schema.cls
        precheck = self._record_precheck(schema)
        if schema.style == "model":  # its lowerer calls `_record_precheck` itself
            return lower
        if schema.style == "typed dict":  # `precheck` refuses every other record
            return lambda value: lower(value if style_of(value.__class__) is None else precheck(value))
        return lambda value: lower(value if type(value) is cls else precheck(value))

    def _record_precheck(self, record: Schema) -> Callable[[Any], Any]:
        """Return the function that creates the record from builtin types, or checks that an instance fits it."""
        # Made when it is first needed, so after the functions for the record's fields.
        creator = functools.cache(lambda: self._record_creator(record))

        def precheck(value: Any) -> Any:
            """Return the value as a checked instance of the record."""
            instance = creator()(value) if style_of(value.__class__) is None else value
            _check_instance(record, instance)
            return instance

        return precheck

    def _record_creator(self, schema: Schema) -> Callable[[Any], Any]:
        """Return the function that makes a record from builtin types, with its validators, hook and factories."""
        if hasattr(schema.cls, "__pydantic_validator__"):
            validate = _validator(schema.hint)
            is_root = getattr(schema.cls, "__pydantic_root_model__", False)

            def create_by_pydantic(value: Any) -> Any:
                """Let pydantic validate the value, after removing a union's `TAG` and unwrapping the dict of a root
                model.
                """
                if value.__class__ is dict and value.get(TAG) == schema.name:
                    value = {key: item for key, item in value.items() if key != TAG}
                is_wrapped = is_root and value.__class__ is dict and [*value] == ["root"]
                return validate(value["root"] if is_wrapped else value)

            return create_by_pydantic
        parts = {key: (self._part_lowerer(schema, key), Reading().of(part)) for key, part in schema.parts.items()}
        make = bare_maker(schema)
        hook = hook_of(schema.cls)

        def create(value: Any) -> Any:
            """Convert each given field by encoding and decoding it, fill in defaults, and run the validators and the
            hook.
            """
            given = _given_fields(schema, value)
            values = dict[str, Any]()
            for field in schema.fields:
                if field.key in given:
                    lower, read = parts[field.key]
                    values[field.name] = at_step(read, encoder()(lower(given[field.key])), f".{field.key}")
                elif field.default is not None:
                    values[field.name] = field.default()
                else:
                    raise ValueError(f"Object missing required field `{field.key}`")
            record = make(values, (), None)
            if schema.style == "attrs":
                importlib.import_module("attr").validate(record)
            if hook is not None:
                hook(record)
            return record

        return create

    def _member_lowerer(self, union: Schema, member: Schema) -> Lower:
        """Return the lowerer for one member of a union.

        For a dict, it rejects one that looks like a labelled member.
        """
        lower = super()._member_lowerer(union, member)
        # A union such as `UUID | str | dict` wraps some members in a dict of a label and a value, to tell them apart.
        if not union.labels or classes_of(member) != (dict,):
            return lower

        def lower_dict(value: Any) -> Any:
            """Lower a dict, unless the decoder would take it for another member's label and value."""
            if is_labelled(value):
                raise ValueError(f"a dict of `{TAG}` and `{VALUE_KEY}` would be read as another member of `{union}`")
            return lower(value)

        return lower_dict

    def _non_member_lowerer(self, union: Schema) -> Lower:
        """Return the lowerer for a value whose class is not in the union, such as a dict that stands for one of its
        records.
        """
        records = {member: self._member_lowerer(union, member) for member in union.members if member.style is not None}
        takes_all = any(member.kind == "Any" for member in union.members)

        def lower_builtin(value: Any) -> Any:
            """Lower a dict or list as the one record of the union that it fits. Reject a record of another class.

            Any other value is left for the decoder to check.
            """
            cls = value.__class__
            if style_of(cls) is not None and records and not takes_all:
                raise ValueError(f"Expected `{union}`, got `{cls.__name__}`")
            kind: str | None = None
            if issubclass(cls, dict):
                kind = "record"
            elif issubclass(cls, (list, tuple)):
                kind = "row"
            candidates = [record for record in records if record.kind == kind]
            if not candidates or takes_all:
                return value
            if len(candidates) > 1:
                candidates = [record for record in candidates if _may_be(record, value)]
            if len(candidates) == 1:
                return records[candidates[0]](value)
            fitting: list[Any] = []
            for record in candidates:
                with contextlib.suppress(TypeError, ValueError):
                    fitting.append(records[record](value))
            if len(fitting) != 1:
                raise ValueError(
                    f"Expected `{union}`, got an object that fits {'several' if fitting else 'none'} of them: pass an "
                    f"instance, or the name of its class under the key `{TAG}`"
                )
            return fitting[0]

        return lower_builtin


def _may_be(record: Schema, value: Any) -> bool:
    """Whether a dict could stand for this record, by its tag or else by its keys. Any list could stand for a row."""
    if record.kind == "row":
        return True
    if TAG in value:
        return bool(value[TAG] == record.name)
    if "tag" in record.detail:
        tag_key, tag = record.detail["tag"]
        return bool(value.get(tag_key) == tag)
    aliases = [field.validation_alias for field in getattr(record.cls, "model_fields", {}).values()]
    return all(key in record.parts or key in aliases for key in value)


def _given_fields(schema: Schema, value: Any) -> dict[str, Any]:
    """Return the fields in the dict or list that stands for a record, by their keys.

    Raises ValueError if it has the wrong type, length or tag, or unknown fields that the record forbids.
    """
    # A tagged `msgspec.Struct` stores its tag as an additional first field.
    tag = dict([schema.detail["tag"]] if "tag" in schema.detail else [])
    keys = [*tag, *schema.parts]
    is_map = schema.kind == "record"
    if not issubclass(value.__class__, dict if is_map else (list, tuple)):
        raise ValueError(f"Expected `{'object' if is_map else 'array'}`, got `{value.__class__.__name__}`")
    if not is_map and len(value) > len(keys):
        raise ValueError(f"Expected `array` of at most length {len(keys)}, got {len(value)}")
    given: dict[str, Any] = value if is_map else dict(zip(keys, value, strict=False))
    if any(given.get(key, name) != name for key, name in tag.items()):
        raise ValueError(f"Expected `{schema}`, got the tag of another class")
    is_closed = schema.style == "struct" and schema.cls.__struct_config__.forbid_unknown_fields
    if is_closed and (unknown := [key for key in given if key not in keys]):
        raise ValueError(f"Object contains unknown field `{unknown[0]}`")
    return given


def _check_enum(schema: Schema, value: Any) -> Any:
    """Return `value`, unless it is a member of another enum than the declared one: then raise ValueError."""
    if type(value) is not schema.cls and isinstance(value, enum.Enum):
        raise ValueError(f"Expected `{schema}`, got `{type(value).__name__}`")
    return value


def _check_instance(schema: Schema, value: Any) -> None:
    """Raise ValueError unless `value` is an instance of the record's class that can be stored without
    losing a field or its behavior.
    """
    cls = value.__class__
    if not issubclass(cls, classes_of(schema)):
        raise ValueError(f"Expected `{schema}`, got `{cls.__name__}`")
    if cls is not schema.cls and (loss := loss_of_subclass(schema, cls)) is not None:
        raise ValueError(loss)
    declared = field_names(schema.cls)
    for key in getattr(value, "__pydantic_extra__", None) or ():
        if not schema.has_extra and key not in declared:
            raise ValueError(f"{cls.__name__}.{key} would be lost in `{schema}`: declare `{schema} | {cls.__name__}`")
        if key in declared or key in _RESERVED_KEYS:
            raise ValueError(f"the extra key `{key}` of {schema} is the name of a field, or reserved: remove it")


def _validator(hint: Any) -> Callable[[Any], Any]:
    """Return pydantic's validation of a type. Its errors do not show the input, which may be a secret."""
    pydantic = importlib.import_module("pydantic")
    run = pydantic.TypeAdapter(hint).validate_python
    # Fields are stored under their names, so those count beside the aliases. That needs pydantic 2.11.
    options = {"by_name": True} if "by_name" in inspect.signature(run).parameters else {}

    def validate(value: object) -> Any:
        """Return the validated value.

        Raise pydantic's first error as a ValueError, outside the handler, so it has no context.
        """
        try:
            return run(value, **options)
        except pydantic.ValidationError as error:
            first = error.errors()[0]
        path = "".join(f"[{step}]" if isinstance(step, int) else f".{step}" for step in first["loc"])
        raise ValueError(f"{first['msg']} - at `${path}`")

    return validate
