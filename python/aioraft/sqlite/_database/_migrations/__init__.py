"""Reads a build's migrations, so that they run as their author meant, or not at all (rule E28).

| module | what |
|---|---|
| `_loading` | turns the argument of `connect` into a `Plan` |
| `_directory` | finds the scripts of a directory, and the files that would be skipped |
| `_file_names` | what names say about order, undo scripts and other databases |
| `_down_sections` | separates a script's up section from its down section |
| `_undo_detection` | whether SQL undoes other SQL |
| `_other_tools` | finds the migrations that the history table of another tool lists |
| `_plan` | compares the migrations with those that a database has run |
"""

from ._directory import PROGRAM_REMEDY, decode_script
from ._loading import MigrationSource, load_migrations
from ._other_tools import TOOLS
from ._plan import Migration, Plan, RejectedMigrationsError

__all__ = [
    "PROGRAM_REMEDY",
    "TOOLS",
    "Migration",
    "MigrationSource",
    "Plan",
    "RejectedMigrationsError",
    "decode_script",
    "load_migrations",
]
