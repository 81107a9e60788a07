"""Lets the pickles of releases up to 0.6.0 load. They name classes by modules that no longer exist.

A pickle has the module that defines a class. So when a value class or an exception moves, add its old module here.
"""

import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from importlib.machinery import ModuleSpec
    from types import ModuleType

# The former modules of each former package. All names lack "aioraft.".
_FORMER_MODULES = {
    "": "_admin _changes _compared_machine _config _errors _leadership _metrics _moved _outcomes _state_machine"
    " _status _timeout _tls",
    "_background": "_supervisor",
    "_cluster": "_backup_replay _calls _changes _client _node",
    "_cluster._groups": "_arrival _group _of_client _of_node",
    "_cluster._workers": "_roaming _worker",
    "_codec": "_conversion _determinism _merging _migrations _translation",
    "_log": "_claims _commits _fences _leadership",
    "_replica": "_compared_machine _draft _lookup _objects",
    "_replica._contents": "_lookup",
    "_replica._drafts": "_draft",
    "_transactions": "_attempt _handlers _transaction _using",
    "_wire": "_admin _members _metrics _moved _outcomes _status",
    "coordination": "_drop_in _election _holders _lock _presence _shards _timer",
    "objects": "_conversion _deadlines _jobs _messages _objects _queue _table _values _waiting _watch",
    "raw": "_config _enums",
}

# The present modules of the private exceptions among their classes. All others are found by their public names.
_PRIVATE_ERRORS = {
    "AdminError": "_binding._wire._admin",
    "AwayError": "_binding._cluster._workers._roaming",
    "BlockedEdit": "objects._evolution._convert._merging",
    "Conflict": "objects._transactions._reads",
    "CopiesMissingError": "_binding._cluster._groups._arrival",
    "CopyMovedError": "_binding._wire._moved",
    "DeclinedError": "_binding._wire._outcomes",
    "HandlerError": "_binding._background._supervisor",
    "LockLostTimeoutError": "_binding._coordination._drop_in",
    "LosesField": "objects._evolution._convert._translation",
    "Misfit": "objects._evolution._convert._translation",
    "NoSuchStateError": "objects._replica._drafts._draft",
    "ObjectGoneError": "objects._evolution._registry._lookup",
    "ObjectsMissing": "_binding._replica._compared_machine",
    "TypeChanged": "objects._evolution._describe._migrations",
}


def _find_class(former_module: str, name: str) -> object:
    """Return what `former_module` has called `name`. Raises AttributeError."""
    from importlib import import_module

    if name in _PRIVATE_ERRORS:
        return getattr(import_module(f"aioraft.{_PRIVATE_ERRORS[name]}"), name)
    # Tools probe every loaded module for names such as `__file__`, which must not load the objects.
    if not name.startswith("_"):
        is_raw = former_module.startswith("aioraft.raw.")
        for package in ("aioraft.raw",) if is_raw else ("aioraft", "aioraft.coordination", "aioraft.objects"):
            if name in import_module(package).__all__:
                return getattr(sys.modules[package], name)
    raise AttributeError(f"module {former_module!r} has no attribute {name!r}")


class MovedModules:
    """A finder for the end of `sys.meta_path`, and the loader of what it finds: empty packages that look names up."""

    def find_spec(self, name: str, *_options: object) -> "ModuleSpec | None":
        if not name.startswith("aioraft."):
            return None
        former = name.removeprefix("aioraft.")
        package, _, module = former.rpartition(".")
        if former not in _FORMER_MODULES and module not in _FORMER_MODULES.get(package, "").split():
            return None
        from importlib.machinery import ModuleSpec

        return ModuleSpec(name, self, is_package=True)  # type: ignore[arg-type]

    def create_module(self, _: object) -> None:
        pass

    def exec_module(self, former: "ModuleType") -> None:
        from functools import partial

        vars(former)["__getattr__"] = partial(_find_class, former.__name__)
