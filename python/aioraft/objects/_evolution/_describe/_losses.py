"""`losses`: which parts of a value a build with other types could not read, or would drop.

It needs only described schemas, so a node can check the build of any other member (rule E5). In this
module, `sent` is the schema with which a value was written, and `receiver` the schema that the other build declares.
"""

from __future__ import annotations

import datetime
import decimal
import functools
import uuid
from collections.abc import Iterator
from typing import Annotated, Any, Final, Literal, NamedTuple, cast

from ...._binding._codec._schemas import TAG, UNSET_KEY, VALUE_KEY, Schema, is_labelled
from ...._binding._codec._type_hints import msgspec
from ...._binding._codec._values import builtin, decoder, encoder

_ANY: Final = Schema("Any")
"""Stands for the schema of a part about which the sender's type says nothing."""

SCALARS: Final[dict[str, Any]] = {
    "None": None,
    **{kind.__name__: kind for kind in (bool, int, float, str, bytes, decimal.Decimal, uuid.UUID)},
    **{kind.__name__: kind for kind in (datetime.datetime, datetime.date, datetime.time, datetime.timedelta)},
    "text": str,
}
"""The Python type of each kind of schema that has no parts and no members."""

_CONTAINERS: Final[dict[str, tuple[type, ...]]] = {
    **dict.fromkeys(("record", "dict"), (dict,)),
    **dict.fromkeys(("row", "list", "tuple"), (list, tuple)),
}
"""The builtin types as which each kind of schema with parts is decoded."""


class Loss(NamedTuple):
    """A part of a value that a build cannot hold."""

    problem: str
    """Continues a sentence about that build. It names the field, and never shows a value, which may be secret."""
    kind: Literal["unreadable", "doubtful", "dropped", "undeclared"] = "unreadable"
    """"unreadable": the build could not decode the value. "doubtful": the value lacks a field, and the build's release
    has not stored whether that has a default. "dropped": the build would drop a field that the sender declares.
    "undeclared": it would drop one that the sender's type does not have either."""

    @property
    def is_silent(self) -> bool:
        """Whether the build would decode the value without an error."""
        return self.kind in ("dropped", "undeclared")


def losses(value: Any, sent: Schema, receiver: Schema, place: str) -> Iterator[Loss]:
    """Yield what a build that declares `receiver` cannot hold of a value that was written as `sent`.

    `value` has builtin types, and `place` names it in messages.
    """
    if (sent.labels or receiver.labels) and receiver.kind != "Any" and is_labelled(value):
        yield from _losses_of_labelled(value, sent, receiver, place)
        return
    if sent.kind == "union":
        sent = _member_that_wrote(value, sent, place)

    if receiver.kind == "union":
        by_member = [list(losses(value, sent, member, place)) for member in _candidates(value, receiver)]
        yield from min(by_member, key=len, default=[_unreadable(sent, receiver, place)])
    elif receiver.version != sent.version and sent.kind != "Any":
        return  # a migration converts it. If the receiver lacks that, the command's version makes it wait.
    elif receiver.kind not in _CONTAINERS:
        if not _fits_scalar(value, receiver):
            yield _unreadable(sent, receiver, place, value)
    elif not isinstance(value, _CONTAINERS[receiver.kind]):
        yield _unreadable(sent, receiver, place, value)
    elif receiver.kind == "record":
        yield from _losses_of_record(value, sent, receiver)
    elif receiver.kind == "dict":
        for key, item in cast("dict[Any, Any]", value).items():
            yield from losses(key, sent.parts.get("0", _ANY), receiver.parts["0"], f"a key of {place}")
            yield from losses(item, sent.parts.get("1", _ANY), receiver.parts["1"], place)
    else:
        yield from _losses_of_array(value, sent, receiver, place)


def _losses_of_labelled(value: Any, sent: Schema, receiver: Schema, place: str) -> list[Loss]:
    """In a union such as `UUID | str`, a value has a label. Only a member with the same label takes it."""
    label = value[TAG]
    sent_member = next((member for member, its_label in sent.labels.items() if its_label == label), _ANY)
    by_member = [
        list(losses(value[VALUE_KEY], sent_member, member, place))
        for member, its_label in receiver.labels.items()
        if its_label == label
    ]
    return min(by_member, key=len, default=[_unreadable(sent_member, receiver, place)])


def _member_that_wrote(value: Any, union: Schema, place: str) -> Schema:
    """Return the member of the sender's union that a value belongs to: of several, the one that it fits best."""
    candidates = _candidates(value, union)
    if not candidates:
        return _ANY
    if len(candidates) == 1:  # the usual case, which needs no look at the value's parts
        return candidates[0]
    return min(candidates, key=lambda member: len([*losses(value, _ANY, member, place)]))


def _candidates(value: Any, union: Schema) -> list[Schema]:
    """Return the members of a union that may take a value, going by its outer form alone."""
    if value is None:
        return [member for member in union.members if member.kind not in _CONTAINERS and _fits_scalar(None, member)]
    return [member for member in union.members if member.kind != "None" and _may_take(value, member)]


def _may_take(value: Any, member: Schema) -> bool:
    """Whether a value other than None has the outer form of a member of a union."""
    if member.version > 1:  # its migration may have changed the form
        return True
    if member.kind not in _CONTAINERS:
        return member.kind in ("Any", "other") or not isinstance(value, dict | list | tuple)
    if member.kind == "record" and isinstance(value, dict) and TAG in value:  # the value names its class
        return member.name == cast("object", value[TAG])
    return isinstance(value, _CONTAINERS[member.kind])


def _fits_scalar(value: Any, receiver: Schema) -> bool:
    """Whether a type without parts takes a value. Schemas list the values of enums and literals by their `repr`."""
    if receiver.kind == "literal":
        # A literal may list the member of an enum, whose repr ends with its value: <Colour.RED: 1>.
        return any(text == repr(value) or text.endswith(f": {value!r}>") for text in receiver.detail["values"])
    if receiver.kind == "enum":
        values = receiver.detail["values"].values()
        if receiver.traits.get("is_flag") and type(value) is int:  # it takes any combination of its bits
            return not value & ~sum(map(int, values))
        return repr(value) in values
    try:
        _scalar_decoder(receiver.kind, *receiver.traits.get("limits", {}).items())(encoder()(value))
    except ValueError:
        return False
    return True


@functools.cache
def _scalar_decoder(kind: str, *limits: tuple[str, Any]) -> Any:
    """Return a decoder that refuses what the other build's would. `limits` are the arguments of its `msgspec.Meta`."""
    if kind not in SCALARS:  # "Any", or a class about which the schema says nothing: every value passes
        return builtin
    if limits:
        return decoder(cast("Any", Annotated)[SCALARS[kind], msgspec().Meta(**dict(limits))])
    return decoder(SCALARS[kind])


def _unreadable(sent: Schema, receiver: Schema, place: str, value: object = None) -> Loss:
    """Return the loss of a value that cannot be decoded. Only an enum's member is named: other values may be secret."""
    members: dict[str, str] = sent.detail["values"] if sent.kind == "enum" else {}
    member = next((name for name, text in members.items() if text == repr(value)), None)
    if member is not None:
        subject = f"{sent}.{member}"
    elif sent.kind in ("Any", "literal"):  # "this Any" would tell the reader nothing
        subject = "this value"
    else:
        subject = f"this {sent}"
    return Loss(f"cannot read {subject} as {place}, which is {receiver} there")


def _losses_of_record(value: Any, sent: Schema, receiver: Schema) -> Iterator[Loss]:
    """Yield the fields of a map that the record `receiver` cannot hold, and those that it needs and does not find."""
    tag_key, class_name = receiver.detail.get("tag", (TAG, receiver.name))  # a Struct may have a tag of its own
    if value.get(tag_key, class_name) != class_name:
        yield Loss(f"has no class {value[tag_key]} beside {receiver}")
        return

    unknown_fields = receiver.traits.get("unknown")
    for key, item in value.items():
        if key in receiver.parts:
            yield from losses(item, sent.parts.get(key, _ANY), receiver.parts[key], f"{receiver}.{key}")
        elif key in (TAG, UNSET_KEY, tag_key) or unknown_fields == "kept":
            continue  # these three keys are no fields
        elif unknown_fields == "refused":
            yield Loss(f"has no field {receiver}.{key}")
        elif not _is_default(item, sent, key):  # dropping a default loses nothing: the sender reads it again
            yield Loss(f"has no field {receiver}.{key}", "dropped" if key in sent.parts else "undeclared")

    defaults = receiver.traits.get("defaults")  # None if the receiver's release has not stored them
    for key in [key for key in receiver.parts if key not in value]:
        if defaults is not None and key not in defaults:
            yield Loss(f"needs the field {receiver}.{key}")
        elif defaults is None and sent.is_record and key not in sent.parts:
            # If the sender has the field too and has left it out, it is optional. An untyped sender proves nothing.
            yield Loss(f"may need the field {receiver}.{key}", "doubtful")


def _losses_of_array(value: Any, sent: Schema, receiver: Schema, place: str) -> Iterator[Loss]:
    """Yield what a list, a tuple or a row (a record that is stored by positions) cannot hold of an array."""
    if "tag" in receiver.detail:  # the first item of a tagged row names its class
        _, class_name = receiver.detail["tag"]
        if [*value[:1]] != [class_name]:
            yield _unreadable(sent, receiver, place)
            return
        value = value[1:]

    sent_keys, receiver_keys = [*sent.parts], [*receiver.parts]
    required_count = len(receiver_keys) - sum(field.default is not None for field in receiver.fields)
    if receiver.kind != "list" and not required_count <= len(value) <= len(receiver_keys):
        further_fields = sent_keys[len(receiver_keys) :]
        if further_fields and receiver.name and sent.name:  # only the parts of a row have names to show
            yield Loss(f"has no field {receiver}.{further_fields[0]}")
        else:
            yield _unreadable(sent, receiver, place)
        return

    for position, item in enumerate(value):
        # A list has one part, the type of all its items.
        sent_position = 0 if sent.kind == "list" else position
        sent_part = sent.parts[sent_keys[sent_position]] if sent_position < len(sent_keys) else _ANY
        key = receiver_keys[0 if receiver.kind == "list" else position]
        item_place = f"{receiver}.{key}" if receiver.is_record else place
        yield from losses(item, sent_part, receiver.parts[key], item_place)


def _is_default(item: Any, sent: Schema, key: str) -> bool:
    """Whether the sender would read `item` for this field in a value that lacks the field."""
    default = sent.traits.get("added", {}).get(key) or sent.traits.get("defaults", {}).get(key)
    return default is not None and bool(_without_unset(item) == _without_unset(builtin(default)))


def _without_unset(value: Any) -> Any:
    """Return a value without the lists of its models' unset fields, which do not count when two are compared."""
    if isinstance(value, dict):
        fields = cast("dict[Any, object]", value)
        return {key: _without_unset(item) for key, item in fields.items() if key != UNSET_KEY}
    if isinstance(value, list):
        return [_without_unset(item) for item in cast("list[object]", value)]
    return value
