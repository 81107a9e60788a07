"""Records the exceptions of the Python callbacks that SQLite runs (rule E17).

`sqlite3` replaces such an exception by an ordinary SQL error, which would become the command's result. If the cause is
local, such as Ctrl-C during a slow statement, this replica alone would then lack the command.
"""

from __future__ import annotations

import functools
import sqlite3
import types
from collections.abc import Callable
from typing import Any, Final, overload

from .._core import RecordingCallback

_AGGREGATE_METHODS: Final = ("step", "finalize", "value", "inverse")


class RecordingConnection(sqlite3.Connection):
    """Wraps each callback that can change the outcome of a statement."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.callback_errors: list[BaseException] = []
        """What the callbacks have raised. `Transactions` checks and clears this after each entry."""
        self.callback_count = 0
        """How many callbacks were registered or removed. By this, `Database` notices one from `configure`."""

    def create_function(
        self, name: str, narg: int, func: Callable[..., object] | None, *, deterministic: bool = False
    ) -> None:
        super().create_function(name, narg, self.recording(func), deterministic=deterministic)

    def create_cached_function(self, name: str, function: Callable[[], object]) -> Callable[[], None]:
        """Register a function without arguments, and return what clears its cache. A hit runs no Python code."""
        cached = functools.cache(self.recording(function))
        # The cache is outside the recording wrapper, so this must bypass our own `create_function`.
        super().create_function(name, 0, cached)
        return cached.cache_clear

    def create_aggregate(self, name: str, n_arg: int, aggregate_class: Any) -> None:
        super().create_aggregate(name, n_arg, self._recording_aggregate(aggregate_class))

    def create_window_function(self, name: str, num_params: int, aggregate_class: Any, /) -> None:
        super().create_window_function(name, num_params, self._recording_aggregate(aggregate_class))

    def create_collation(self, name: str, callback: Callable[[str, str], object] | None, /) -> None:
        super().create_collation(name, self.recording(callback))

    def set_authorizer(self, authorizer_callback: Callable[..., object] | None) -> None:
        super().set_authorizer(self.recording(authorizer_callback))

    def set_progress_handler(self, progress_handler: Callable[[], object] | None, n: int) -> None:
        super().set_progress_handler(self.recording(progress_handler), n)

    @overload
    def recording(self, callback: Callable[..., object]) -> RecordingCallback: ...
    @overload
    def recording(self, callback: None) -> None: ...
    def recording(self, callback: Callable[..., object] | None) -> RecordingCallback | None:
        """Return a wrapper of `callback` that appends its exceptions to `callback_errors`, and raises them again."""
        self.callback_count += 1
        return None if callback is None else RecordingCallback(callback, self.callback_errors)

    def _recording_aggregate(self, aggregate_class: Callable[[], object] | None) -> Any:
        """Return a factory to register in place of the class. It wraps the constructor and each method."""
        if aggregate_class is None:
            return None

        def create() -> types.SimpleNamespace:
            """Create the aggregate, and return a stand-in whose methods record their exceptions."""
            aggregate = aggregate_class()
            names = [name for name in _AGGREGATE_METHODS if hasattr(aggregate, name)]
            return types.SimpleNamespace(**{name: self.recording(getattr(aggregate, name)) for name in names})

        return self.recording(create)
