"""`losses`: what a build with other types would make of a value. It judges by stored shapes alone, so a node can ask
this about any other (rule E5).
"""

from __future__ import annotations

import datetime
import decimal
import functools
import uuid
from collections.abc import Iterator
from typing import Annotated, Any, Final, Literal, NamedTuple, cast

from ...._binding._codec._hints import msgspec
from ...._binding._codec._shapes import TAG, UNSET_KEY, VALUE_KEY, Shape, is_labelled
from ...._binding._codec._values import builtin, decoder, encoder

_ANY: Final = Shape("Any")

SCALARS: Final[dict[str, Any]] = {
    "None": None,
    **{it.__name__: it for it in (bool, int, float, str, bytes, decimal.Decimal, uuid.UUID)},
    **{it.__name__: it for it in (datetime.datetime, datetime.date, datetime.time, datetime.timedelta)},
    "text": str,
}

_FAMILIES: Final[dict[str, tuple[type, ...]]] = {
    **dict.fromkeys(("record", "dict"), (dict,)),
    **dict.fromkeys(("row", "list", "tuple"), (list, tuple)),
}


class Loss(NamedTuple):
    """A part of a value that a build cannot hold."""

    problem: str
    """Continues a sentence about that build. It names the field, and never shows a value, which may be secret."""
    kind: Literal["unreadable", "doubtful", "dropped", "undeclared"] = "unreadable"
    """The build could not decode the value. Or it may need a field that the value lacks: its release has not stored
    that. Or it would drop a field, which the sender declares, or does not."""

    @property
    def is_silent(self) -> bool:
        return self.kind in ("dropped", "undeclared")


def losses(value: Any, sent: Shape, held: Shape, place: str) -> Iterator[Loss]:
    """Yield what a build that declares `held` cannot hold of a value, which was written as `sent`.

    `value` has builtin types, and `place` names it. A field with the sender's default is no loss: the sender's build
    reads the value as the same without it.
    """
    if (sent.labels or held.labels) and held.kind != "Any" and is_labelled(value):
        own, takers = ([it for it, label in union.labels.items() if label == value[TAG]] for union in (sent, held))
        member = next(iter(own), _ANY)
        found = [list(losses(value[VALUE_KEY], member, it, place)) for it in takers]
        yield from min(found, key=len, default=[_misfit(member, held, place)])
        return
    if sent.kind == "union":
        sent, *others = _candidates(value, sent) or [_ANY]
        sent = min(sent, *others, key=lambda it: len([*losses(value, _ANY, it, place)])) if others else sent
    if held.kind == "union":
        found = [list(losses(value, sent, it, place)) for it in _candidates(value, held)]
        yield from min(found, key=len, default=[_misfit(sent, held, place)])
    elif held.version != sent.version and sent.kind != "Any":
        return  # a migration converts it
    elif not (isinstance(value, _FAMILIES[held.kind]) if held.kind in _FAMILIES else _fits(value, held)):
        yield _misfit(sent, held, place, value)
    elif held.kind == "record":
        yield from _of_record(value, sent, held)
    elif held.kind == "dict":
        for key, item in cast("dict[Any, Any]", value).items():
            yield from losses(key, sent.parts.get("0", _ANY), held.parts["0"], f"a key of {place}")
            yield from losses(item, sent.parts.get("1", _ANY), held.parts["1"], place)
    elif held.kind in _FAMILIES:
        yield from _of_array(value, sent, held, place)


def _candidates(value: Any, union: Shape) -> list[Shape]:
    """Return the members of a union that may take a value."""
    if value is None:
        return [it for it in union.members if it.kind not in _FAMILIES and _fits(None, it)]
    members = [it for it in union.members if it.version > 1 or isinstance(value, _FAMILIES.get(it.kind, object))]
    if isinstance(value, dict | list | tuple):
        members = [it for it in members if it.version > 1 or it.kind in _FAMILIES or it.kind in ("Any", "other")]
    if isinstance(value, dict) and TAG in value:
        members = [it for it in members if it.kind != "record" or it.name == value[TAG] or it.version > 1]
    return [it for it in members if it.kind != "None"]


def _fits(value: Any, held: Shape) -> bool:
    if held.kind == "literal":
        return any(it == repr(value) or it.endswith(f": {value!r}>") for it in held.detail["values"])
    if held.kind == "enum":
        values = held.detail["values"].values()
        if held.traits.get("is_flag") and type(value) is int:
            return not value & ~sum(map(int, values))
        return repr(value) in values
    try:
        _scalar_decoder(held.kind, *held.traits.get("limits", {}).items())(encoder()(value))
    except ValueError:
        return False
    return True


@functools.cache
def _scalar_decoder(kind: str, *limits: tuple[str, Any]) -> Any:
    if kind not in SCALARS:
        return builtin
    return decoder(cast("Any", Annotated)[SCALARS[kind], msgspec().Meta(**dict(limits))] if limits else SCALARS[kind])


def _misfit(sent: Shape, held: Shape, place: str, value: object = None) -> Loss:
    members: dict[str, str] = sent.detail["values"] if sent.kind == "enum" else {}
    what = next((f"{sent}.{name}" for name, it in members.items() if it == repr(value)), None)
    what = what or ("this value" if sent.kind in ("Any", "literal") else f"this {sent}")
    return Loss(f"cannot read {what} as {place}, which is {held} there")


def _of_record(value: Any, sent: Shape, held: Shape) -> Iterator[Loss]:
    tag_key, tag = held.detail.get("tag", (TAG, held.name))
    if value.get(tag_key, tag) != tag:
        yield Loss(f"has no class {value[tag_key]} beside {held}")
        return
    for key, item in value.items():
        if key in held.parts:
            yield from losses(item, sent.parts.get(key, _ANY), held.parts[key], f"{held}.{key}")
        elif key in (TAG, UNSET_KEY, tag_key) or held.traits.get("unknown") == "kept":
            continue
        elif "unknown" in held.traits:
            yield Loss(f"has no field {held}.{key}")
        elif not _is_default(item, sent, key):
            yield Loss(f"has no field {held}.{key}", "dropped" if key in sent.parts else "undeclared")
    for key in [key for key in held.parts if key not in value]:
        if "defaults" in held.traits and key not in held.traits["defaults"]:
            yield Loss(f"needs the field {held}.{key}")
        elif "defaults" not in held.traits and sent.is_record and key not in sent.parts:
            yield Loss(f"may need the field {held}.{key}", "doubtful")


def _of_array(value: Any, sent: Shape, held: Shape, place: str) -> Iterator[Loss]:
    if "tag" in held.detail:
        if [*value[:1]] != held.detail["tag"][1:]:
            yield _misfit(sent, held, place)
            return
        value = value[1:]
    sent_keys, held_keys = [*sent.parts], [*held.parts]
    least = len(held_keys) - sum(it.default is not None for it in held.fields)
    if held.kind != "list" and not least <= len(value) <= len(held_keys):
        longer = sent_keys[len(held_keys) :] if held.name and sent.name else []
        yield Loss(f"has no field {held}.{longer[0]}") if longer else _misfit(sent, held, place)
        return
    for position, item in enumerate(value):
        own = sent_keys if sent.kind == "list" else sent_keys[position:]
        key = held_keys[0 if held.kind == "list" else position]
        where = f"{held}.{key}" if held.is_record else place
        yield from losses(item, sent.parts[own[0]] if own else _ANY, held.parts[key], where)


def _is_default(item: Any, sent: Shape, key: str) -> bool:
    default = sent.traits.get("added", {}).get(key) or sent.traits.get("defaults", {}).get(key)
    return default is not None and bool(_without_unset(item) == _without_unset(builtin(default)))


def _without_unset(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _without_unset(it) for key, it in cast("dict[Any, object]", value).items() if key != UNSET_KEY}
    return [*map(_without_unset, cast("list[object]", value))] if isinstance(value, list) else value
