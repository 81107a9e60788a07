"""Converts the values of an exported file to a node's types, for `aioraft import`. Only nodes have the migrations.

The file's shapes and the node's form a `Lineage`, so a line is read as a stored value would be.
"""

from __future__ import annotations

import base64
import functools
import zlib
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from ...._binding._codec._offsets import ZONED, encode_in_utc
from ...._binding._codec._shapes import shape_of
from ...._binding._codec._values import builtin, checked_decoder, encoder, writer
from .._convert._conversion import first_version_of
from .._describe._field_identity import describe, describe_stored, mended, shape_in
from .._convert._history import Lineage, Link, Tag, lineage_of, unpack_lineage
from .._describe._losses import losses
from .._describe._encoding import dump, load
from .._describe._traits import reused_keys
from .._convert._translation import LosesField, Manner
from ._declaring import declaration_of, key_hint, value_hint
from ..._wire._questions import Converted, Exported
from ._registered_object import link_of
from ._lookup import Lookup

_FILE_STAMP: Final = 0
_OWN_STAMP: Final = 1
"""For shapes that no catalog has."""

_UNDECLARED: Final = object()


class _Source(NamedTuple):
    """The shapes of the exported object."""

    lineage: Lineage
    current: int
    tag: Tag


class _Reader(NamedTuple):
    """The type that the values get."""

    link: Link
    hint: Any
    """`_UNDECLARED` if only the catalog knows it."""
    histories: Sequence[Lineage] = ()
    """Those that may know the releases since the export."""


def convert_exported(lookup: Lookup, name: str, exported: Exported) -> Converted:
    if (reader := _reader_of(lookup, name, exported)) is None:
        return Converted(exported.values)  # it has another class, as the check of its command will say
    own, advice = shape_in(reader.link.described), ""
    if exported.shape is None:
        if not own.has_datetimes:  # `Any` would read a time with an offset as text
            in_utc = [encode_in_utc(builtin(it)) if ZONED.search(it) else it for it in exported.values]
            exported = exported._replace(values=in_utc)
        if not any(it.name for it in own.walk()):
            return Converted(exported.values)
        # Exports leave out builtin types only. So a file without types may be from before such a migration.
        if not exported.migrates and (part := next((it for it in own.walk() if it.version > 1), None)) is not None:
            advice = "; or give --migrate if the file is older than the migrations"
            if exported.migrates is None and not any(it.is_record for it in own.walk()):
                return Converted(
                    [], f"the file does not say whether {part} is migrated: give --migrate or --no-migrate"
                )
    try:
        source = _source_of(exported, reader)
    except (AttributeError, LookupError, TypeError, ValueError, zlib.error):
        return Converted([], "its types are not as `aioraft export` has written them: export it again")
    values, refusal = _read_as_stored(exported, _continued(source, reader), source.tag, reader)
    return Converted(values, refusal and refusal + advice)


def _reader_of(lookup: Lookup, name: str, exported: Exported) -> _Reader | None:
    schema, held = lookup.target(name)._schema(), lookup.held(name)
    is_declared = held is None or held.own is not None
    if (own := declaration_of(schema)) is None:
        signature = schema.commands.get(exported.command, {}).get(1)
        if signature is None or exported.position >= len(signature.hints):
            return None
        hint = [*signature.hints.values()][exported.position]
    elif own.kind not in ("Map", "Set") or exported.position:
        link = link_of(own, 0) if held is None else held.usual
        history = [] if held is None else [held.with_shapes(lookup.path(held, own) if is_declared else ())]
        return _Reader(link, value_hint(schema) if is_declared else _UNDECLARED, [*history, *lookup.relatives])
    elif held is not None and not is_declared:
        return _Reader(_link_without_traits(_OWN_STAMP, builtin(held.keys)), _UNDECLARED)
    else:
        hint = key_hint(schema)
    return _Reader(Link(_OWN_STAMP, mended(describe(shape_of(hint))), 0, 0), hint)


def _source_of(exported: Exported, reader: _Reader) -> _Source:
    if exported.descent is not None:
        (packed, current), tag = exported.descent
        lineage = unpack_lineage(base64.b64decode(packed))
        lineage.shape((*tag, current))  # checks the numbers
        return _Source(lineage, current, (tag[0], *tag[1:]))
    link = reader.link
    if exported.shape is not None:
        known = [*(it for history in reader.histories for it in history.links), link]
        # Such a file is older than any removal, so a name that was used again means its former field.
        known = [it for it in known if not reused_keys(shape_in(it.described))]
        same = (it for it in known if encoder()(builtin(it.described)[0]) == encoder()(exported.shape))
        link = next(same, None) or _link_without_traits(_FILE_STAMP, exported.shape)
    elif exported.migrates:
        link = _link_without_traits(_FILE_STAMP, dump(first_version_of(shape_in(link.described)), {}))
    return _Source(lineage_of((link._replace(parent=0),)), 0, (0,))


def _link_without_traits(stamp: int, dumped: Any) -> Link:
    """Its records may lack any field, and have others. The reader's type judges each value."""
    root = load(dumped, [])
    for record in (it for it in root.walk() if it.is_record):
        left_out = record.detail.get("defaults", {})
        record.traits["defaults"] = {key: bytes.fromhex(left_out.get(key, "")) or None for key in record.parts}
        if record.kind == "record":
            record.traits["unknown"] = "kept"
    return Link(stamp, describe_stored(root), 0, 0)


def _continued(source: _Source, reader: _Reader) -> Lineage:
    """Add the reader's shape, after those that its cluster has had since the export."""
    lineage, parent = source.lineage, source.current
    paths = (_path(history, lineage, reader.link) for history in reader.histories)
    for link in (*next(filter(None, paths), ()), reader.link):
        if link.stamp not in lineage.numbers:
            lineage = lineage.extended(link._replace(parent=parent))
        parent = lineage.numbers[link.stamp]
    return lineage.mended()


def _path(history: Lineage, exported: Lineage, own: Link) -> list[Link]:
    """Return the shapes that lead from one of `exported` to `own`; none if `history` does not connect them."""
    path, number = list[Link](), history.numbers.get(own.stamp)
    while number is not None:
        if (link := history.links[number]).stamp in exported.numbers:
            return path
        path.insert(0, link)
        number = None if link.parent == number else link.parent
    return []


def _read_as_stored(exported: Exported, lineage: Lineage, tag: Tag, reader: _Reader) -> Converted:
    """Return the values that this build would read, if the exported object were its own."""
    old, number, hint = lineage.shape(tag), lineage.numbers[reader.link.stamp], reader.hint
    manner = Manner.PLAIN if exported.drops_fields else Manner.LOSSLESS
    if hint is _UNDECLARED:
        steps: list[Any] = [lineage.translation(tag, number, manner).of]
    else:
        translation = lineage.migrating(tag, number, shape_of(hint), manner)
        steps = [translation.of, checked_decoder(hint), writer(hint, keeps_unset=True)]
    values = list[bytes]()
    for data in exported.values:
        try:
            for loss in () if exported.drops_fields else losses(builtin(data), old, old, "value"):
                if loss.is_silent:  # the line was edited
                    return Converted(values, f"its type {loss.problem}: give --drop-fields to lose it")
            values.append(functools.reduce(lambda value, step: step(value), steps, data))
        except LosesField as error:
            return Converted(values, f"the nodes' build has no field {error.field}: give --drop-fields to lose it")
        except (TypeError, ValueError) as error:
            return Converted(values, str(error))
    return Converted(values)
