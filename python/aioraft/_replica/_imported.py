"""Converts the values of an exported file to a node's types, for `aioraft import`. Only nodes have the migrations."""

from __future__ import annotations

from .._codec._conversion import Conversion, TypeChanged, builtin, first_version_of
from .._codec._losses import losses
from .._codec._shapes import load
from .._codec._values import checked_decoder, writer
from .._wire._questions import Converted, Exported
from ..objects._replicated import Replicated
from ..objects._stored_types import stored_types, types_of

__all__ = ["convert_exported"]


def convert_exported(target: Replicated, exported: Exported) -> Converted:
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
