"""`lazy_exports` loads public names at their first use. This module also lets Ctrl-C end `aioraft` quietly."""

from __future__ import annotations

import os
import sys

TYPE_CHECKING = False  # type checkers treat it as True, and `typing` need not be imported for it
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable


# Let Ctrl-C end the command `aioraft` without a traceback even while its modules are imported. With `python -m
# aioraft`, `sys.argv[0]` is still "-m" during these imports, so only `sys.orig_argv` identifies the command.
if os.path.basename((getattr(sys, "argv", None) or [""])[0]) == "aioraft" or sys.orig_argv[1:3] == ["-m", "aioraft"]:
    import contextlib
    import signal

    with contextlib.suppress(ValueError):  # raised outside the main thread; the command never imports from there
        signal.signal(signal.SIGINT, signal.SIG_DFL)


def lazy_exports(package: str, *modules: str) -> tuple[Callable[[str], object], Callable[[], list[str]]]:
    """Return the `__getattr__` and `__dir__` of a package whose public names are those in `__all__` of these modules.

    The first use of a name loads all the modules. So a running node never waits for an import, and never mixes two
    versions after an upgrade.
    """

    def load() -> dict[str, object]:
        import importlib

        found: dict[str, object] = {}
        for module in [importlib.import_module(module, package) for module in modules]:
            found |= {name: getattr(module, name) for name in module.__all__}
        names = vars(sys.modules[package])
        for name, value in {"__all__": [*found], **found}.items():
            names.setdefault(name, value)  # a name that a test has patched keeps its value
        return names

    def get(name: str) -> object:
        if name == "__all__" or not name.startswith("_"):
            names = load()
            if name in names:
                return names[name]
        raise AttributeError(f"module {package!r} has no attribute {name!r}")

    return get, lambda: sorted(load())


def publish_errors(module: str, values: Iterable[object]) -> None:
    """Let tracebacks and pickles name the exceptions among `values` by their public `module`.

    Other classes keep theirs: `typing` and `inspect` look there for their annotations and their source.
    """
    for value in values:
        if isinstance(value, type) and issubclass(value, BaseException):
            value.__module__ = module
