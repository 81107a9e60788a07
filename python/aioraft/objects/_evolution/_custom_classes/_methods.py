"""`Methods`: the commands of this build's classes, as entries about objects outside of the registry name them."""

from __future__ import annotations

from collections.abc import Mapping

from ..._classes._bound_command import Method
from ..._classes._replicated import Replicated
from ..._wire._announcements import Versions
from ..._wire._type_ids import ByMigrations
from ._types import local_types_of


class Methods:
    """Every command of this build, in each of its versions, and for each number of migrations up to this build's.

    So a build with a new migration still knows the entries of the builds before it, and can call in their form.
    """

    def __init__(self, targets: Mapping[str, Replicated]) -> None:
        self.by_head: dict[bytes, Method] = {}
        self._newest_first: dict[tuple[str, str], list[Method]] = {}
        for name, target in targets.items():
            local_count = local_types_of(target._schema()).migration_count
            for command, versions in target._schema().listed.items():
                methods = [
                    Method(
                        target, command, version, signature, ByMigrations(count), needs_migration=count < local_count
                    )
                    for count in range(local_count, -1, -1)
                    for version, signature in versions.items()
                ]
                self._newest_first[name, command] = methods
                self.by_head |= {method.head: method for method in methods}

    def newest_first(self, target: Replicated, command: str) -> list[Method]:
        """Return all versions of a command, the newest first."""
        return self._newest_first[target._name, command]

    def versions(self) -> Versions:
        """Return the commands of this node, as an announcement lists them."""
        found: Versions = {}
        for (name, command), methods in self._newest_first.items():
            # `version` includes the number of migrations, and `count` is the number of arguments.
            found.setdefault(name, {})[command] = {method.version: method.signature.count for method in methods}
        return found
