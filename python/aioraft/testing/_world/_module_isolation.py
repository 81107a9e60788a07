"""`Modules`: each simulated process imports its own copy of the application. Installed libraries are shared."""

from __future__ import annotations

import contextlib
import dataclasses
import importlib
import sys
import sysconfig
from collections.abc import Collection, Generator, Iterable
from types import ModuleType
from typing import Final
from unittest import mock

from .._application_code import is_installed

_STANDARD_LIBRARY: Final = sysconfig.get_path("stdlib")


@dataclasses.dataclass
class _ProcessModules:
    path: list[str]
    modules: dict[str, ModuleType] = dataclasses.field(default_factory=dict[str, ModuleType])


class Modules:
    """Keeps the current process's modules in `sys.modules`, where late imports and type annotations look for them."""

    def __init__(self, packages: Collection[str], shared: Collection[str]) -> None:
        """`packages` are copied even if they are installed, and the `shared` modules never."""
        self._packages = packages
        self._shared = {"__main__", *shared}
        self._current = _ProcessModules(sys.path)
        self._by_pid = {0: self._current}
        self._imported = list(sys.modules)
        """The names that were imported since the last `enter`."""

    @contextlib.contextmanager
    def separated(self) -> Generator[None]:
        """Allow `enter` during the body. Afterwards, the test has its own modules again."""
        with contextlib.ExitStack() as stack:
            with contextlib.suppress(ImportError):  # its one registry would refuse the metrics of the second copy
                registry = importlib.import_module("prometheus_client").REGISTRY
                stack.enter_context(mock.patch.multiple(registry, register=id, unregister=id))
            sys.meta_path.insert(0, self)
            stack.callback(sys.meta_path.remove, self)
            stack.callback(self._release)
            stack.callback(self.enter, 0)
            yield

    def enter(self, pid: int) -> None:
        """Switch to the modules of this process. The test's number is 0."""
        if (entry := self._by_pid.get(pid)) is self._current:
            return
        if entry is None:
            entry = self._by_pid[pid] = _ProcessModules(list(self._by_pid[0].path))
        names = [*self._current.modules, *filter(self._is_copied, self._imported)]
        self._current.modules = {name: sys.modules.pop(name) for name in names if name in sys.modules}
        self._imported.clear()
        sys.modules.update(entry.modules)
        self._current = entry
        sys.path = entry.path

    def find_spec(self, name: str, path: object = None, target: object = None, /) -> None:
        """Record an import, and leave it to the other finders of `sys.meta_path`."""
        self._imported.append(name)

    def _release(self) -> None:
        """Delete the global variables of the processes' modules.

        Caches, such as FastAPI's, keep functions of each copy. Their variables would keep all nodes of all seeds.
        Code and the standard library's values stay, for the methods of the models that the test has read.
        """
        del self._by_pid[0]
        for names in [vars(module) for entry in self._by_pid.values() for module in entry.modules.values()]:
            kinds: dict[str, type[object]] = {name: type(it) for name, it in names.items() if not name.startswith("__")}
            for name, kind in kinds.items():
                if not issubclass(kind, type) and kind.__module__.partition(".")[0] not in sys.stdlib_module_names:
                    del names[name]
        self._by_pid.clear()

    def _is_copied(self, name: str) -> bool:
        """Whether each process gets its own copy of this module."""
        package = name.partition(".")[0]
        module = sys.modules.get(name)
        if package == "aioraft" or name in self._shared or type(module) is not ModuleType:
            return False
        file: str | None = vars(module).get("__file__")
        if file is not None and not file.endswith(".py"):  # an extension module can be loaded only once
            return False
        paths: Iterable[str] = [file] if file else vars(module).get("__path__", ())
        return package in self._packages or not all(
            it.startswith(_STANDARD_LIBRARY) or is_installed(it) for it in paths
        )
