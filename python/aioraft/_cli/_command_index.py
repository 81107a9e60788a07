"""Maps each command to its module, so that a call of `aioraft` imports only the module that it needs."""

from __future__ import annotations

import importlib
from collections.abc import Sequence
from typing import Final

from ._command import Subcommand

MODULES: Final = {
    "_disk._data_dir": ("inspect",),
    "_disk._recover": ("recover",),
    "_disk._backup": ("backup", "restore"),
    "_cluster._members": ("status", "members", "add", "promote", "demote", "remove", "transfer", "snapshot"),
    "_cluster._drain": ("drain",),
    "_cluster._groups": ("groups",),
    "_cluster._revive_group": ("revive",),
    "_disk._state_machine_repair": ("repair", "replay"),
    "_data._log": ("log",),
    "_cluster._top": ("top",),
    "_lock_commands._lock": ("lock", "elect"),
    "_cluster._locks": ("locks",),
    "_cluster._clients": ("clients",),
    "_bench": ("bench",),
    "_server._serve": ("serve",),
    "_data._objects": ("objects",),
    "_data._rows": ("show", "failed"),
    "_data._keys": ("get", "put", "delete", "watch"),
    "_data._export": ("export",),
    "_data._import": ("import",),
    "_data._clear": ("clear",),
    "_data._switch_and_drop": ("switch", "drop"),
    "_sqlite._sql": ("sql",),
    "_sqlite._files": ("import-sqlite", "export-sqlite"),
    "_completion": ("completion",),
}
"""The modules, and the commands of each."""

TASKS: Final = {
    "monitor a cluster": ("status", "top", "objects", "show", "failed", "locks", "clients", "groups"),
    "read and change data": ("get", "put", "delete", "watch", "clear", "drop"),
    "use a replicated SQLite database": ("sql", "import-sqlite", "export-sqlite"),
    "back up and restore": ("backup", "restore", "log", "export", "import"),
    "run a node or a command": ("serve", "lock", "elect"),
    "manage membership": ("members", "drain", "add", "promote", "demote", "remove", "transfer"),
    "recover from a failure": ("inspect", "repair", "replay", "revive", "recover"),
    "set up and maintain": ("switch", "snapshot", "bench", "completion"),
}
"""The commands as `aioraft --help` groups them, the daily ones first."""


def commands(arguments: Sequence[str] = ()) -> list[Subcommand]:
    """Import the module of the command that `arguments` begins with, and return its commands.

    If `arguments` begins with no known command, return all commands. Scripts and probes call `aioraft` often, and
    importing all modules takes several times as long as running most commands.
    """
    matching = [module for module, names in MODULES.items() if arguments and arguments[0] in names]
    result: list[Subcommand] = []
    for module in matching or MODULES:
        try:
            result += importlib.import_module(f".{module}", __package__).COMMANDS
        except ModuleNotFoundError as error:
            if matching or error.name != "_sqlite3":  # a Python that was built without SQLite lists the other commands
                raise
    return result
