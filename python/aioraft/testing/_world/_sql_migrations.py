"""`SQLMigrations`: whether the migrations that a build passes to `aioraft.sqlite.connect` have run."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Generator
from typing import TYPE_CHECKING, Any, Final

from ..._binding._errors import ConfigError, RaftError
from ._machines import Main, Process, RunContext
from ._os_patches import on_this_thread

if TYPE_CHECKING:
    from ...sqlite import Connection

_PROBE_S: Final = 1.0


class SQLMigrations:
    """Follows one build at a time. A build may have several lists of migrations, which are the keys here."""

    def __init__(self, context: RunContext, build: Main) -> None:
        self._context = context
        self._build = build
        self._database_class: type | None = None
        self._connections: dict[tuple[Process, object], Connection] = {}
        self._declared: set[object] = set()
        self._applied: set[object] = set()
        self._errors: dict[object, RaftError] = {}

    @contextlib.contextmanager
    def watched(self) -> Generator[None]:
        with contextlib.ExitStack() as stack:
            with contextlib.suppress(ImportError):  # Python can be built without sqlite3
                self._watch_connections(stack)
            yield

    def _watch_connections(self, stack: contextlib.ExitStack) -> None:
        from ...sqlite import Connection, Database, MigrationError

        real_init = Connection.__init__
        real_wait = Connection._wait_for_migrations

        def init(connection: Connection, *args: Any, **keywords: Any) -> None:
            real_init(connection, *args, **keywords)
            if (process := self._owner(connection)) is not None:
                self._connections[process, connection._migrations] = connection
                self._declared.add(connection._migrations)

        async def wait(connection: Connection, *args: Any, **keywords: Any) -> object:
            try:
                result = await real_wait(connection, *args, **keywords)
            except (MigrationError, ConfigError) as error:
                if self._owner(connection) is not None:
                    self._errors[connection._migrations] = error
                raise
            if self._owner(connection) is not None:
                self._applied.add(connection._migrations)
            return result

        self._database_class = Database
        stack.enter_context(on_this_thread(Connection, "__init__", init))
        stack.enter_context(on_this_thread(Connection, "_wait_for_migrations", wait))

    def _owner(self, connection: Connection) -> Process | None:
        """Return the current process, unless it runs another build or the connection has no migrations."""
        process = self._context.processes.get(self._context.scheduler.current.pid)
        if process is None or process._main is not self._build or not connection._migrations.migrations:
            return None
        return process

    def follow(self, build: Main) -> None:
        if build is not self._build:
            self._build = build
            self._connections.clear()
            self._declared.clear()
            self._applied.clear()
            self._errors.clear()

    def has_database(self) -> bool:
        """Whether any node has opened a `Database` so far."""
        if self._database_class is None:
            return False
        folders = (process._state_folder for process in self._context.processes.values())
        return any(folder is not None and isinstance(folder.machine, self._database_class) for folder in folders)

    def are_declared(self) -> bool:
        return bool(self._declared)

    def are_applied(self) -> bool:
        return self._declared <= self._applied

    def error(self) -> RaftError | None:
        """Return the last error of migrations that have succeeded in no process."""
        return next((error for key, error in self._errors.items() if key not in self._applied), None)

    async def probe(self) -> None:
        """Start the pending migrations, as a request for `/readyz` would. Deferred ones count as applied, as there."""
        for (process, key), connection in list(self._connections.items()):
            if key not in self._applied and process in process.machine.processes:
                with contextlib.suppress(TimeoutError, ProcessLookupError):
                    if await asyncio.wait_for(process.call(_probe, connection), _PROBE_S):
                        self._applied.add(key)


async def _probe(connection: Connection) -> bool:
    """Wait briefly for the migrations, and return whether they are deferred until all members have the `Database`."""
    from ...sqlite._database._migrator import Migrator

    if not connection._node._is_started:
        return False
    if Migrator.of(connection._node, connection._migrations).is_deferred:
        return True
    with contextlib.suppress(RaftError):
        await connection._node._on_own_loop(lambda: connection._wait_for_migrations(_PROBE_S, None))
    return False
