"""`Application`: the `main` of a process that imports a web application, and serves it."""

from __future__ import annotations

import asyncio
import contextlib
import importlib.machinery
import inspect
import os
import pkgutil
import re
import sys
from collections.abc import Callable, Generator, Mapping, Sequence
from typing import Any, Final, TypeAlias
from unittest import mock

from ..._binding._errors import RaftError, describe_type
from ..._binding._hook_detection import takes_arguments
from ..._binding._runtime import runtime
from ._loop import leaf_exceptions
from ._machines import Process
from ._module_isolation import Modules
from ._servers import server_for

App: TypeAlias = str | Callable[[], object]

_NAME: Final = re.compile(r"(?P<folder>.*[/\\])?(?P<target>(?P<package>\w+)(\.[\w.]*)?(?<!\.py):[\w.]+)")


class Application:
    def __init__(self, argument: str, app: App) -> None:
        """Check `app`, the value of the argument named `argument`. Raises TypeError or ValueError, which name it."""
        self.given = app
        self.__name__: str = app if isinstance(app, str) else getattr(app, "__name__", "its build")
        self.package = self._folder = self._target = ""
        advice = 'name it as "module:attribute", such as "service:app", so that each process imports its own copy'
        if isinstance(app, str):
            if (found := _NAME.fullmatch(app)) is None:
                raise ValueError(f"{argument} = {app!r}: {advice}")
            self.package = found["package"]
            self._target = found["target"]
            self._folder = os.path.abspath(found["folder"]) if found["folder"] else ""
            # Otherwise the import would find the build on `sys.path`, and the test would deploy nothing new.
            if self._folder and importlib.machinery.PathFinder.find_spec(self.package, [self._folder]) is None:
                raise ValueError(f"{argument} = {app!r}: {self._folder} has no module {self.package}: correct the path")
        elif not _is_factory(app):
            raise TypeError(f"{argument} = {describe_type(app)}: {advice}")

    def load(self) -> Any:
        """Import the application into the current process. The result may still be a factory, or a coroutine."""
        if self._folder:
            sys.path.insert(0, self._folder)
        return pkgutil.resolve_name(self._target) if isinstance(self.given, str) else self.given()

    async def __call__(self, process: Process) -> None:
        def check_handler_error(error: BaseException) -> None:
            """Fail the run, unless the exception is one that an outage can cause, or is in `restarts_after`."""
            for leaf in leaf_exceptions(error):
                is_outage = not leaf._is_misuse if isinstance(leaf, RaftError) else isinstance(leaf, TimeoutError)
                if not is_outage and not isinstance(leaf, process._context.restarts_after):
                    process._scheduler.fail("no handler fails", f"a handler in {process} raised {leaf!r}", leaf)

        app = self.load()
        app = app() if _is_factory(app) else app
        server = server_for(self.__name__, await app if inspect.iscoroutine(app) else app, check_handler_error)
        async with server.running():
            process._server = server
            try:
                await asyncio.Event().wait()
            finally:
                process._server = None


def _is_factory(app: Any) -> bool:
    """Whether `app` must be called to get the application.

    An aiohttp application can also be called without arguments, but it is a mapping.
    """
    return takes_arguments(app, 0) and not isinstance(app, Mapping)


@contextlib.contextmanager
def isolated_modules(builds: Sequence[Application], environment: Mapping[str, str]) -> Generator[Modules]:
    """Yield the `Modules` of a run, after importing each build once outside the simulation.

    That loads the builds' shared libraries. Their import may open a socket or draw random numbers, and would do that
    only in the first run of a seed.
    """
    modules = Modules({it.package for it in builds}, {getattr(it.given, "__module__", "") for it in builds})
    with modules.separated():
        for number, build in enumerate(builds, 1):
            modules.enter(-number)
            # As another program: otherwise its objects would join the real nodes of later tests.
            with mock.patch.dict(vars(runtime), program=lambda it=build: it, environment=lambda: environment):
                if inspect.iscoroutine(loaded := build.load()):
                    loaded.close()
        modules.enter(0)
        yield modules
