"""`connect`: creates a connection to a `Database`, and makes the node's readiness depend on its migrations."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, cast, overload

from .._binding._cluster._calls import Calls
from .._binding._errors import ConfigError, safe_repr
from .._binding._runtime._accept_sync_nodes import SyncCalls
from ._database._connection import Connection
from ._database._migrations import MigrationSource, load_migrations
from ._database._migrator import Migrator

if TYPE_CHECKING:
    from ..sync._wrapping import Proxy
    from . import sync


@overload
def connect(node: Calls[Any], *, migrations: MigrationSource | None = None) -> Connection: ...
@overload
def connect(node: SyncCalls, *, migrations: MigrationSource | None = None) -> sync.Connection: ...
def connect(node: Calls[Any] | SyncCalls, *, migrations: MigrationSource | None = None) -> Connection | sync.Connection:
    """Return a connection to the `Database` of a node, worker or client, which need not have started yet.

    For a node or client of `aioraft.sync`, its methods block.

    `migrations` is a dict of names and SQL, or the path of a directory with a `.sql` file or a folder for each
    migration, which are ordered by name. Pending schema migrations run before this connection's first call, or at the
    first request for `/readyz`.

    Raises `ConfigError` if the migrations cannot be read. If pending ones would not run as intended, for example
    because one is an undo script, the connection's calls raise it, and none of them runs.
    """
    if not isinstance(node, Calls | SyncCalls):
        raise ConfigError(f"node = {safe_repr(node)}: it must be an aioraft.Node, or a client")
    loaded = load_migrations(migrations)
    if loaded.migrations:
        # `/readyz` calls this check, which starts the pending migrations, and fails until they have run.
        node._aioraft_readiness_checks[loaded] = lambda calls: Migrator.of(calls, loaded).why_not_ready()
    if isinstance(node, Calls):
        return Connection(node, loaded)
    from . import sync  # it loads the replicated objects, which an asynchronous program may not need

    # `_part` returns a blocking wrapper of the asynchronous connection, whose calls run on the node's event loop.
    return cast("Proxy", node)._part(sync.Connection, lambda calls: Connection(calls, loaded))
