"""The types of one replicated class: as this build declares them, and as another build has encoded them.

Announcements and snapshots carry them as bytes, under keys that the first release ignores.
"""

from __future__ import annotations

import functools
from typing import TypeAlias

from ...._binding._codec._schemas import Schema, Traits, schema_of
from ...._binding._codec._values import encoder
from ..._classes._replicated import ClassSchema
from ..._codec._determinism import vouched_in
from ..._compat.old_type_formats import decode_types
from ..._wire._type_ids import ByMigrations
from .._convert._conversion import Conversion
from .._describe._encoding import dump, load
from .._describe._migrations import migrations_of
from .._describe._type_traits import add_traits, reused_keys, traits_in

EncodedTypes: TypeAlias = bytes | None
"""`LocalTypes.encoded` of some build. It also serves to identify that build. None if its release stores no types."""


class LocalTypes:
    """The schemas of the state and of the arguments of one class, in this build."""

    def __init__(self, class_schema: ClassSchema) -> None:
        self.name = class_schema.cls.__name__
        self.migrations = migrations_of(class_schema.cls)
        """The migrations of the class itself, which get all its fields and tables at once."""
        self.version = max(self.migrations, default=1)
        # These tables are used only while the object is registered, and earlier releases must not see them.
        registry_tables = class_schema.tables.keys() & class_schema.cls._unlisted
        self.state = {name: schema_of(hint) for name, hint in class_schema.hints.items() if name not in registry_tables}
        """The types of the fields, and of the values in the tables."""
        self.keys = {name: schema_of(hint) for name, hint in class_schema.keys.items() if name in self.state}
        """The types of the keys of the tables."""
        vouched = {table: vouched_in(self.state[table]) for table in self.keys if class_schema.is_own(table)}
        self.vouched = {table: records for table, records in vouched.items() if records}
        """For each table that the application has declared: the records in it whose hooks are `deterministic`."""

        commands = {
            f"{name}/{version}": signature
            for name, versions in class_schema.listed.items()  # the commands that an announcement lists
            for version, signature in versions.items()
        }
        self.arguments = {key: schema_of(signature.arguments) for key, signature in commands.items()}
        """The arguments of each command as one tuple, by `Method.key`."""
        stored_roots = *self.state.values(), *self.keys.values(), *self.arguments.values()
        stored_parts = [part for root in stored_roots for part in root.walk()]
        self.named = {part.name: part for part in stored_parts if part.name}
        self.is_untyped = class_schema.is_bare and not self.named
        """Whether the class takes values of any type, as a bare `Dict` does."""

        # Results and the arguments of queries are not stored, but a caller without their migrations would misread them.
        passing_roots = [
            schema_of(signature.hint) for signature in (*commands.values(), *class_schema.queries.values())
        ]
        passing_roots += [schema_of(signature.arguments) for signature in class_schema.queries.values()]
        all_parts = [*stored_parts, *(part for root in passing_roots for part in root.walk())]
        versions = {id(part.migrations): part.version for part in all_parts}  # one type can have several schemas
        self.migration_count = self.version - 1 + sum(version - 1 for version in versions.values())
        self.type_id = ByMigrations(self.migration_count)

        classes = {part.cls for part in stored_parts if part.style is not None or part.kind == "enum"}
        if not class_schema.cls.__module__.startswith("aioraft."):
            classes.add(class_schema.cls)
        self.stored_classes: set[type] = classes
        """The application's classes among the state and the arguments, and the object's own."""

    @functools.cached_property
    def encoded(self) -> bytes:
        """These types as bytes, for announcements and snapshots. `BuildTypes` decodes them."""
        # Format 5 reads only the first three sections. It leaves arguments of builtin types to their decoder.
        with_classes = {
            key: schema for key, schema in self.arguments.items() if any(part.name for part in schema.walk())
        }
        of_builtins = {
            key: schema for key, schema in self.arguments.items() if key not in with_classes and schema.parts
        }
        sections = self.state, self.keys, with_classes, of_builtins
        seen: dict[Schema, int] = {}
        content: dict[str, object] = {
            "generation": self.migration_count,
            "version": self.version,
            "shapes": [{name: dump(schema, seen) for name, schema in section.items()} for section in sections],
            "traits": [_traits_by_name(section) for section in sections],
        }
        if self.vouched:
            content["vouched"] = self.vouched
        return encoder()(content)


def _traits_by_name(schemas: dict[str, Schema]) -> dict[str, dict[int, Traits]]:
    """Return the traits of those schemas that have any. Leaving out the others keeps announcements short."""
    found = {name: traits_in(schema) for name, schema in schemas.items()}
    return {name: traits for name, traits in found.items() if traits}


class BuildTypes:
    """The `LocalTypes` of any build, decoded. Its schemas have no classes behind them."""

    def __init__(self, encoded: EncodedTypes) -> None:
        content = decode_types(encoded)
        seen: list[Schema] = []
        sections = [{name: load(dumped, seen) for name, dumped in section.items()} for section in content["shapes"]]
        for section, traits in zip(sections, content["traits"], strict=True):
            for name, schema in section.items():
                add_traits(schema, traits.get(name, {}))
        self.state, self.keys, self.arguments_with_classes, arguments_of_builtins = sections
        self.arguments = self.arguments_with_classes | arguments_of_builtins
        self.is_before_format_6: bool = content["is_former"]
        """Such a release has described neither traits nor the arguments of builtin types."""
        self.type_id = ByMigrations(content["generation"])
        self.version: int = content["version"]
        self.vouched: dict[str, list[str]] = content.get("vouched", {})
        self.encoding = encoder()((content["generation"], self.version, content["shapes"][:3]))
        """Equal for two builds that encode all values alike."""
        reused = [field for section in sections for root in section.values() for field in reused_keys(root)]
        if reused:  # the same bytes then mean another field
            self.encoding += encoder()(reused)


@functools.cache
def local_types_of(class_schema: ClassSchema) -> LocalTypes:
    return LocalTypes(class_schema)


@functools.cache
def parse_types(encoded: EncodedTypes) -> BuildTypes:
    return BuildTypes(encoded)


@functools.cache
def can_follow(oldest: EncodedTypes, later: EncodedTypes) -> bool:
    """Whether a later build accepts the state of the oldest one. Otherwise it was deployed by mistake, and stops."""
    old, new = parse_types(oldest), parse_types(later)
    if new.version > old.version:  # the migration of the class converts everything
        return True
    # Only the arguments that had classes count: a build may change those with builtin types only, as it always could.
    sections = (old.state, new.state), (old.keys, new.keys), (old.arguments_with_classes, new.arguments)
    return not any(
        Conversion(old_schemas[name], new_schemas[name], name, {}).refusals
        for old_schemas, new_schemas in sections
        for name in old_schemas.keys() & new_schemas
    )
