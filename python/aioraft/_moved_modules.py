"""The modules that have moved. Pickles of former releases name them."""

import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from importlib.machinery import ModuleSpec
    from types import ModuleType


_MOVED = {
    "_admin": "_wire._admin",
    "_calls": "_cluster._calls",
    "_changes": "_cluster._changes",
    "_client": "_cluster._client",
    "_compared_machine": "_replica._compared_machine",
    "_entries": "_wire._entries",
    "_leadership": "_log._leadership",
    "_metrics": "_wire._metrics",
    "_moved": "_wire._moved",
    "_node": "_cluster._node",
    "_outcomes": "_wire._outcomes",
    "_replica._lookup": "_replica._contents._lookup",
    "_snapshots": "_replica._snapshots",
    "_status": "_wire._status",
    "coordination._holders": "_log._claims",
    "objects._conversion": "_codec._conversion",
    "objects._objects": "_replica._objects",
    "objects._values": "objects._tables._table",
    "objects._deadlines": "objects._collections._deadlines",
    "objects._dict": "objects._collections._dict",
    "objects._jobs": "objects._queues._jobs",
    "objects._messages": "objects._topics._messages",
    "objects._query_watch": "objects._watching._query_watch",
    "objects._queue": "objects._queues._queue",
    "objects._ready_made": "objects._collections._ready_made",
    "objects._replicated": "objects._classes._replicated",
    "objects._running_job": "objects._queues._running_job",
    "objects._scan": "objects._tables._scan",
    "objects._subscription": "objects._topics._subscription",
    "objects._table": "objects._tables._table",
    "objects._topic": "objects._topics._topic",
    "objects._waiting": "objects._watching._waiting",
}


class MovedModules:
    """A finder for the end of `sys.meta_path`."""

    def find_spec(self, name: str, *_: object) -> "ModuleSpec | None":
        if not name.startswith("aioraft.") or name.removeprefix("aioraft.") not in _MOVED:
            return None
        from importlib.machinery import ModuleSpec

        return ModuleSpec(name, self)  # type: ignore[arg-type]

    def create_module(self, _: object) -> None:
        pass

    def exec_module(self, former: "ModuleType") -> None:
        import importlib

        sys.modules[former.__name__] = importlib.import_module(f"aioraft.{_MOVED[former.__name__.partition('.')[2]]}")
