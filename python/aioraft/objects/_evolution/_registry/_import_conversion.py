"""Converts the values of an exported file to a node's types, for `aioraft import`. Only nodes have the migrations.

The file's schemas and the node's form one `SchemaHistory`, so a line is read as a stored value would be.
"""

from __future__ import annotations

import base64
import zlib
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

from ...._binding._codec._schemas import schema_of
from ...._binding._codec._utc_offsets import ZONED, encode_in_utc
from ...._binding._codec._values import builtin, checked_decoder, encoder, writer
from ..._ready_made_bases import key_hint, value_hint
from ..._wire._queries import Converted, Exported
from .._convert._schema_history import Revision, SchemaHistory, history_of, unpack_history
from .._convert._schema_prefix import Writers
from .._convert._translation import LosesField, Mode
from .._describe._encoding import describe, describe_loaded, dump, first_version_of, load, parse_description, with_gate
from .._describe._losses import losses
from .._describe._type_traits import reused_keys
from ._declarations import declaration_of
from ._lookup import Lookup
from ._registered_object import revision_of

# Stand-ins for the fingerprints of schemas that no registry has. Real ones are far larger.
_FILE_FINGERPRINT: Final = 0
_LOCAL_FINGERPRINT: Final = 1

_UNDECLARED: Final = object()


class _Source(NamedTuple):
    """The schemas of the exported object."""

    history: SchemaHistory
    current: int
    """The revision that its nodes ran at the export."""
    writers: Writers
    """The prefix that these values had."""


class _Destination(NamedTuple):
    """The type that the values get."""

    revision: Revision
    hint: Any
    """`_UNDECLARED` if this build lacks the object, and only the registry knows its type."""
    histories: Sequence[SchemaHistory] = ()
    """The histories that may know the releases since the export."""


def convert_exported(lookup: Lookup, name: str, exported: Exported) -> Converted:
    """Return exported values in the type that the object `name` has on this node, up to the first that is refused."""
    destination = _destination_of(lookup, name, exported)
    if destination is None:
        return Converted(exported.values)  # the object has another class, as the check of its command will say
    schema, advice = parse_description(destination.revision.description), ""
    if exported.schema is None:
        # A time with an offset is encoded as text, which only a field of type `datetime` reads back as a time.
        if not schema.has_datetimes:
            in_utc = [encode_in_utc(builtin(data)) if ZONED.search(data) else data for data in exported.values]
            exported = exported._replace(values=in_utc)
        if not any(part.name for part in schema.walk()):
            return Converted(exported.values)
        # Exports leave out builtin types only. So a file without types may be from before such a type's migration.
        migrated = next((part for part in schema.walk() if part.version > 1), None)
        if migrated is not None and not exported.migrates:
            advice = "; or give --migrate if the file is older than the migrations"
            # The user has given neither option. An unmigrated record does not fit, and gets the advice. A number or a
            # text would fit silently, so the user has to decide.
            if exported.migrates is None and not any(part.is_record for part in schema.walk()):
                return Converted(
                    [], f"the file does not say whether {migrated} is migrated: give --migrate or --no-migrate"
                )
    try:
        source = _source_of(exported, destination)
    except (AttributeError, LookupError, TypeError, ValueError, zlib.error):
        return Converted([], "its types are not as `aioraft export` has written them: export it again")
    values, refusal = _read_as_stored(exported, _joined_history(source, destination), source.writers, destination)
    return Converted(values, None if refusal is None else refusal + advice)


def _destination_of(lookup: Lookup, name: str, exported: Exported) -> _Destination | None:
    """Return the type of the argument that the exported values become. None if the object lacks that command."""
    class_schema, registered = lookup.target(name)._schema(), lookup.registered(name)
    is_declared = registered is None or registered.local_declaration is not None
    declaration = declaration_of(class_schema)
    if declaration is None:  # a class without a ready-made base: only the command's annotation says what it takes
        signature = class_schema.commands.get(exported.command, {}).get(1)
        if signature is None or exported.position >= len(signature.hints):
            return None
        return _without_history([*signature.hints.values()][exported.position])

    are_keys = declaration.kind in ("Map", "Set") and exported.position == 0
    if are_keys:  # unlike values, keys have no history
        if registered is not None and not is_declared:
            return _Destination(_revision_without_traits(_LOCAL_FINGERPRINT, builtin(registered.keys)), _UNDECLARED)
        return _without_history(key_hint(class_schema))

    if registered is None:
        return _Destination(revision_of(declaration, 0), value_hint(class_schema), [*lookup.other_histories])
    if not is_declared:
        return _Destination(registered.host_revision, _UNDECLARED, [registered.history, *lookup.other_histories])
    history = lookup.history_with(registered, declaration)
    return _Destination(registered.host_revision, value_hint(class_schema), [history, *lookup.other_histories])


def _without_history(hint: Any) -> _Destination:
    """Return the destination for one of this build's types that no registry knows."""
    description = with_gate(describe(schema_of(hint)), is_open=True)
    return _Destination(Revision(_LOCAL_FINGERPRINT, description, 0, 0), hint)


def _source_of(exported: Exported, destination: _Destination) -> _Source:
    """Return the schemas of the exported values, from what the file says. Raises various errors if that is damaged."""
    if exported.descent is not None:  # the file has its object's whole history
        (packed, current), writers = exported.descent
        history = unpack_history(base64.b64decode(packed))
        history.schema((*writers, current))  # raises if a number is out of range
        return _Source(history, current, (writers[0], *writers[1:]))

    if exported.schema is not None:  # it has one schema, without traits. A revision with that structure supplies them.
        known = [
            *(revision for history in destination.histories for revision in history.revisions),
            destination.revision,
        ]
        # Such a file is older than any removal, so a name that was used again means its old field.
        known = [revision for revision in known if not reused_keys(parse_description(revision.description))]
        structure = encoder()(exported.schema)
        same = (revision for revision in known if encoder()(builtin(revision.description)[0]) == structure)
        revision = next(same, None) or _revision_without_traits(_FILE_FINGERPRINT, exported.schema)
    elif exported.migrates:  # it has no types, and the user says that it is older than all migrations
        first_version = first_version_of(parse_description(destination.revision.description))
        revision = _revision_without_traits(_FILE_FINGERPRINT, dump(first_version, {}))
    else:
        revision = destination.revision
    return _Source(history_of((revision._replace(parent=0),)), 0, (0,))


def _revision_without_traits(fingerprint: int, dumped: Any) -> Revision:
    """Return a revision for a bare structure.

    Nothing is known about its defaults, so its records may lack any field, and have others: the destination's type
    checks each value.
    """
    root = load(dumped, [])
    for record in root.walk():
        if not record.is_record:
            continue
        # Only a Struct with `omit_defaults` has its defaults in the structure, in hex. None means "optional".
        omitted = record.detail.get("defaults", {})
        record.traits["defaults"] = {key: bytes.fromhex(omitted.get(key, "")) or None for key in record.parts}
        if record.kind == "record":  # a row has no keys, and so no unknown ones
            record.traits["unknown"] = "kept"
    return Revision(fingerprint, describe_loaded(root), 0, 0)


def _joined_history(source: _Source, destination: _Destination) -> SchemaHistory:
    """Return the file's history, continued by the releases since the export and by the destination's schema.

    Those releases have the renames that today's build may no longer declare.
    """
    history, parent = source.history, source.current
    paths = (_revisions_since(known, history, destination.revision) for known in destination.histories)
    since_export = next((path for path in paths if path), list[Revision]())
    for revision in (*since_export, destination.revision):
        if revision.fingerprint not in history.numbers:
            history = history.extended(revision._replace(parent=parent))
        parent = history.numbers[revision.fingerprint]
    return history.with_open_gate()  # an import makes new values, so it need not behave as format 6 does


def _revisions_since(known: SchemaHistory, exported: SchemaHistory, last: Revision) -> list[Revision]:
    """Return the revisions of `known` that lead from any revision of `exported` to `last`, oldest first.

    The list is empty if `known` does not connect the two.
    """
    path = list[Revision]()
    number = known.numbers.get(last.fingerprint)
    while number is not None:
        revision = known.revisions[number]
        if revision.fingerprint in exported.numbers:
            return path
        path.insert(0, revision)
        number = None if revision.parent == number else revision.parent  # the first revision is its own parent
    return []


def _read_as_stored(
    exported: Exported, history: SchemaHistory, writers: Writers, destination: _Destination
) -> Converted:
    """Return the values that this build would read if the exported object were its own, up to the first refused one."""
    convert = _converter_to(destination, history, writers, Mode.PLAIN if exported.drops_fields else Mode.LOSSLESS)
    written = history.schema(writers)
    values = list[bytes]()
    for data in exported.values:
        try:
            if not exported.drops_fields:
                for loss in losses(builtin(data), written, written, "value"):
                    if loss.is_silent:  # the line was edited, and has a field that not even the file's type has
                        return Converted(values, f"its type {loss.problem}: give --drop-fields to lose it")
            values.append(convert(data))
        except LosesField as error:
            return Converted(values, f"the nodes' build has no field {error.field}: give --drop-fields to lose it")
        except (TypeError, ValueError) as error:
            return Converted(values, str(error))
    return Converted(values)


def _converter_to(
    destination: _Destination, history: SchemaHistory, writers: Writers, mode: Mode
) -> Callable[[bytes], bytes]:
    """Return what converts one encoded value of `writers` to the destination's type."""
    number, hint = history.numbers[destination.revision.fingerprint], destination.hint
    if hint is _UNDECLARED:  # this build has neither the migrations nor a class to check the result
        return history.translation(writers, number, mode).of
    translation = history.migrating(writers, number, schema_of(hint), mode)
    # Decoding checks the value. A pydantic model keeps the record of its unset fields, as when a caller writes it.
    read, write = checked_decoder(hint), writer(hint, keeps_unset=True)
    return lambda data: write(read(translation.of(data)))
