"""The former names of modules that have moved. Pickles and errors on the wire use them, also those that we write."""

import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable
    from importlib.machinery import ModuleSpec
    from types import ModuleType


# Before the package was split into layers, these were its folders and modules.
_OF_BINDING = ("_background", "_cluster", "_config", "_errors", "_memory", "_runtime", "_state_machine", "_system")
_OF_OBJECTS = ("_transactions",)
_OF_BOTH = ("_codec", "_log", "_replica", "_session", "_wire")

# Yet earlier names, each with the one that it had before that split.
_EARLIER = {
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

# The modules that have moved once more, and have something that pickles or errors name. Each with its former name.
_MOVED_AGAIN = {
    "objects._evolution._convert._conversion": "_codec._conversion",
    "objects._evolution._describe._migrations": "_codec._migrations",
    "objects._evolution._registry": "_replica._contents",
    "objects._evolution._registry._lookup": "_replica._contents._lookup",
}


def former_name(module: str) -> str:
    """Return the name that a module had before the package was split into layers."""
    if (former := _MOVED_AGAIN.get(module.removeprefix("aioraft."))) is not None:
        return f"aioraft.{former}"
    match module.split("."):
        case ["aioraft", "_binding", "_coordination", *rest]:
            return ".".join(["aioraft", "coordination", *rest])
        case ["aioraft", "_binding", *rest]:
            return ".".join(["aioraft", *rest])
        case ["aioraft", "objects", folder, *rest] if folder in _OF_BOTH + _OF_OBJECTS:
            return ".".join(["aioraft", folder, *rest])
        case _:
            return module


def keep_former_modules(values: "Iterable[object]") -> None:
    """Let the classes and functions among `values` name their former modules, so that their pickles stay equal.

    A program may store such a pickle, and read it beside the previous release or after a rollback.
    """
    from types import FunctionType

    for value in values:
        if isinstance(value, type | FunctionType) and (former := former_name(value.__module__)) != value.__module__:
            line = vars(value).get("__firstlineno__")
            # `pickle`, `typing` and `inspect` look the module up by its name.
            sys.modules.setdefault(former, sys.modules[value.__module__])
            value.__module__ = former
            if line is not None:  # since Python 3.13 `inspect` needs it, and that assignment has deleted it
                setattr(value, "__firstlineno__", line)  # noqa: B010 - type checkers do not know it


def _present_names(former: str) -> list[str]:
    """Return where a former module may be now. The names lack "aioraft."."""
    name = _EARLIER.get(former, former)
    folder = name.partition(".")[0]
    if moved := [present for present, before in _MOVED_AGAIN.items() if before == name]:
        return moved
    if name.startswith("coordination._"):
        return [f"_binding._{name}"]
    if folder == "objects":
        return [name] if name != former else []
    below = [f"_binding.{name}"] if folder in _OF_BINDING + _OF_BOTH else []
    return below + ([f"objects.{name}"] if folder in _OF_OBJECTS + _OF_BOTH else [])


def _find_present(former: str) -> "ModuleSpec | None":
    from importlib.util import find_spec

    for name in _present_names(former.removeprefix("aioraft.")):
        try:
            if (spec := find_spec(f"aioraft.{name}")) is not None:
                return spec
        except ModuleNotFoundError:  # this layer lacks its folder
            continue
    return None


class MovedModules:
    """A finder for the end of `sys.meta_path`, and the loader of what it finds."""

    def find_spec(self, name: str, *_: object) -> "ModuleSpec | None":
        if not name.startswith("aioraft.") or (present := _find_present(name)) is None:
            return None
        from importlib.machinery import ModuleSpec

        # A former folder is a package without files. With those of today's, Python would load each a second time.
        is_folder = present.submodule_search_locations is not None
        return ModuleSpec(name, self, loader_state=present.name, is_package=is_folder)  # type: ignore[arg-type]

    def create_module(self, _: object) -> None:
        pass

    def exec_module(self, former: "ModuleType") -> None:
        import importlib

        if (spec := former.__spec__) is not None and spec.submodule_search_locations is None:
            sys.modules[spec.name] = importlib.import_module(spec.loader_state)
