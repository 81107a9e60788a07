"""What a node of 0.3.0 expects of a `SQLiteStateMachine` beside it.

After a failed upgrade, it retries only if all members state its own digest of `upgrade`. That digest covers the schema,
but also the names of the private methods that 0.3.0 called, and the attributes that those named.
"""

from __future__ import annotations

import types
from typing import Final


def _mangled(name: str) -> str:
    """Return a private name as Python stores it in the class `SQLiteStateMachine`."""
    return f"_SQLiteStateMachine{name}" if name.startswith("__") else name


def _method(name: str, used_names: str, *, is_decorated: bool = False) -> types.FunctionType:
    """Return a stand-in for a method of release 0.3.0, which adds the same to the digest as the real one did.

    It is never called. The digest reads only its name, the names that its code uses, and the function that it wraps.
    """
    code = compile("", __name__, "exec").replace(co_names=tuple(map(_mangled, used_names.split())))
    method = types.FunctionType(code, {"__name__": __name__}, name)
    if is_decorated:
        vars(method)["__wrapped__"] = _method(name, used_names)
    return method


_METHODS: Final = (
    _method(
        "upgrade",
        "__writer own drops_table schema execute __transaction __begin_entry __run_schema fetchall sqlite3 "
        "IntegrityError Error __is_out_of_room OSError",
    ),
    _method("__transaction", "__db __reader end_reads __warn_of_other_writers in_transaction", is_decorated=True),
    _method("__begin_entry", "_STORE_POSITION index term wall_time functions date_s"),
    _method("__run_schema", "is_checking executescript errors clear finish_statements"),
    _method("__is_out_of_room", "_is_full"),
    _method(
        "__warn_of_other_writers", "__count_changes_by_others __changes_by_others _log warning __folder _FILE_NAME"
    ),
    _method("__count_changes_by_others", ""),
)

UPGRADE_METHODS: Final = {_mangled("__db"): None, **{_mangled(method.__name__): method for method in _METHODS}}
