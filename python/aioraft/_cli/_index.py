"""Which module has which command."""

from __future__ import annotations

import importlib
from collections.abc import Sequence
from typing import Final

from ._command import Subcommand

__all__ = ["MODULES", "commands"]

MODULES: Final = {
    "_data_dir": ("inspect", "recover"),
    "_backup": ("backup", "restore"),
    "_members": ("status", "members", "add", "promote", "demote", "remove", "transfer", "snapshot"),
    "_drain": ("drain",),
    "_groups": ("groups",),
    "_revive": ("revive",),
    "_repair": ("repair", "replay"),
    "_top": ("top",),
    "_lock": ("lock", "elect"),
    "_locks": ("locks",),
    "_clients": ("clients",),
    "_bench": ("bench",),
    "_serve": ("serve",),
    "_objects": ("objects",),
    "_rows": ("show", "failed"),
    "_keys": ("get", "put", "delete", "watch"),
    "_export": ("export",),
    "_import": ("import",),
    "_catalog": ("switch", "drop"),
    "_completion": ("completion",),
}
"""The modules, and the commands of each, in the order of `aioraft --help`."""


def commands(arguments: Sequence[str] = ()) -> list[Subcommand]:
    """Import the module of the command that `arguments` begins with, and return its commands.

    If `arguments` begins with no known command, return all commands. Scripts and probes call `aioraft` often, and
    importing all modules takes several times as long as running most commands.
    """
    matching = [module for module, names in MODULES.items() if arguments and arguments[0] in names]
    result: list[Subcommand] = []
    for module in matching or MODULES:
        result += importlib.import_module(f".{module}", __package__).COMMANDS
    return result
