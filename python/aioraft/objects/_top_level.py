"""The names of this layer that the package `aioraft` re-exports. It imports this module when one is first used."""

from ._classes._commands import command, query
from ._classes._replicated import Replicated
from ._codec._determinism import deterministic
from ._evolution._describe._migrations import added, migration, removed, rename, retire_migrations
from ._transactions._handlers import transactional
from ._transactions._transaction import Transaction
from ._transactions._using import using

__all__ = [
    "Replicated",
    "Transaction",
    "added",
    "command",
    "deterministic",
    "migration",
    "query",
    "removed",
    "rename",
    "retire_migrations",
    "transactional",
    "using",
]
