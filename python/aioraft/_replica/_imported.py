"""Converts the values of an exported file to a node's types, for `aioraft import`. Only nodes have the migrations."""

from __future__ import annotations

import base64
import zlib
from typing import NamedTuple

from .._codec._conversion import Conversion, TypeChanged, builtin, first_version_of
from .._codec._descent import shape_in
from .._codec._lineage import Lineage, Link, Tag, lineage_of, unpack_lineage
from .._codec._losses import losses
from .._codec._shapes import Traits, load, shape_of
from .._codec._translation import LosesField, Manner
from .._codec._values import checked_decoder, encoder, writer
from .._wire._catalog import Declaration
from .._wire._questions import Converted, Exported
from ..objects._declarations import declaration_of, value_hint
from ..objects._replicated import Replicated
from ..objects._stored_types import stored_types, types_of
from ._held import Held, link_of

__all__ = ["convert_exported"]


def convert_exported(target: Replicated, held: Held | None, exported: Exported) -> Converted:
    if held is not None and held.own is None:
        if exported.shape is None and not held.lineage.has_names:
            return Converted(exported.values)
        return Converted(
            [],
            f"this node's build does not declare {target._name!r}, so it lacks the types to check the values: deploy "
            "a build that declares it, or leave out its lines",
        )
    own = declaration_of(target._schema())
    if own is None or exported.shape is None or (own.kind in ("Map", "Set") and exported.position == 0):
        return _convert_by_names(target, exported)
    try:
        source = _source_of(exported, own, held)
    except (AttributeError, LookupError, TypeError, ValueError, zlib.error):
        return Converted([], "its types are not as `aioraft export` has written them: export it again")
    if source is None:
        return _convert_by_names(target, exported)
    return _read_as_stored(target, exported, _continued(source, own, held), source.tag, own)


class _Source(NamedTuple):
    """The shapes of the exported object."""

    lineage: Lineage
    current: int
    tag: Tag


def _source_of(exported: Exported, own: Declaration, held: Held | None) -> _Source | None:
    """Return None if nothing says more about the fields of these values than their names do."""
    if exported.descent is not None:
        (packed, current), tag = exported.descent
        lineage = unpack_lineage(base64.b64decode(packed))
        lineage.shape((*tag, current))  # checks the numbers
        return _Source(lineage, current, (tag[0], *tag[1:]))
    if held is not None and len(held.lineage.links) > 1:
        for number, link in enumerate(held.lineage.links):
            if builtin(link.described)[0] == exported.shape:
                return _Source(held.lineage, held.current, (number,))
    if any(it.traits.keys() & {"renames", "added", "removed"} for it in shape_in(own.values).walk()):
        return _Source(lineage_of((Link(0, encoder()((exported.shape, dict[int, Traits]())), 0, 0),)), 0, (0,))
    return None


def _continued(source: _Source, own: Declaration, held: Held | None) -> Lineage:
    """Add this build's shape, after those that its cluster has had since the export."""
    lineage, later = source.lineage, list[Link]()
    if held is not None and held.lineage.links[0].stamp in lineage.numbers:
        link = held.lineage.links[held.lineage.numbers.get(own.stamp, held.current)]
        while link.stamp not in lineage.numbers:
            later.insert(0, link)
            link = held.lineage.links[link.parent]
    parent = source.current
    for link in (*later, link_of(own, 0)):
        if link.stamp not in lineage.numbers:
            lineage = lineage.extended(link._replace(parent=parent))
        parent = lineage.numbers[link.stamp]
    return lineage


def _read_as_stored(target: Replicated, exported: Exported, lineage: Lineage, tag: Tag, own: Declaration) -> Converted:
    """Return the values that this build would read, if the exported object were its own."""
    hint, old = value_hint(target._schema()), lineage.shape(tag)
    manner = Manner.PLAIN if exported.drops_fields else Manner.LOSSLESS
    translation = lineage.migrating(tag, lineage.numbers[own.stamp], shape_of(hint), manner)
    read, write, values = checked_decoder(hint), writer(hint, keeps_unset=True), list[bytes]()
    for data in exported.values:
        try:
            for loss in () if exported.drops_fields else losses(builtin(data), old, old, "value"):
                if loss.is_silent:  # the line was edited
                    return Converted(values, f"its type {loss.problem}: give --drop-fields to lose it")
            values.append(write(read(translation.of(data))))
        except LosesField as error:
            return Converted(values, f"the nodes' build has no field {error.field}: give --drop-fields to lose it")
        except (TypeError, ValueError) as error:
            return Converted(values, str(error))
    return Converted(values)


def _convert_by_names(target: Replicated, exported: Exported) -> Converted:
    types, name, position = types_of(target._schema()), f"{exported.command}/1", str(exported.position)
    if name not in types.arguments or position not in types.arguments[name].parts:
        return Converted(exported.values)  # it has another class, as the check of its command will say
    own, held = (it.arguments[name].parts[position] for it in (types, stored_types(types.described)))
    if exported.shape is not None:
        old = load(exported.shape, [])
    elif exported.migrates:
        old = first_version_of(own)
    else:
        old = held
        # Exports leave out builtin types only. So a file without types may be from before such a migration.
        part = next((it for it in own.walk() if it.migrations), None)
        if exported.migrates is None and part is not None and not any(it.is_record for it in own.walk()):
            return Converted([], f"the file does not say whether {part} is migrated: give --migrate or --no-migrate")
    advice = ", or --migrate if the file is older than the migrations" if old is held and types.generation else ""
    conversion = Conversion(old, own, repr(target._name), types.named)
    values = list[bytes]()
    for data in exported.values:
        try:
            converted = conversion.convert(data)
            if loss := next((it for it in losses(builtin(data), old, held, "value") if it.is_silent), None):
                if not exported.drops_fields:
                    return Converted(values, f"the nodes' build {loss.problem}: give --drop-fields to lose it{advice}")
                converted = writer(own.hint)(checked_decoder(own.hint)(converted))
        except (TypeChanged, ValueError) as error:
            return Converted(values, str(error))
        values.append(converted)
    return Converted(values)
