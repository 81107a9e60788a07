"""Makes Patroni's unchanged scripts use aioraft. Python imports this file at startup if its folder is in PYTHONPATH."""

from __future__ import annotations

import importlib.util
import pathlib
import sys
from importlib.machinery import ModuleSpec

REPLACED_MODULES = ("patroni.dcs.raft", "patroni.raft_controller")
"""The modules of Patroni that use its own Raft library, PySyncObj."""


class Finder:
    """An import hook that loads `stand_in` in place of these modules."""

    @staticmethod
    def find_spec(name: str, *_: object) -> ModuleSpec | None:
        stand_in = pathlib.Path(__file__).with_name("stand_in.py")
        return importlib.util.spec_from_file_location(name, stand_in) if name in REPLACED_MODULES else None


sys.meta_path.insert(0, Finder)
