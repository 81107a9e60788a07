"""`Blocking` marks a class whose commands and queries block, and two protocols give type checkers their types."""

from __future__ import annotations

from collections.abc import Callable
from typing import (
    Any,
    ParamSpec,
    Protocol,
    Self,
    TypeVar,
    overload,
)

from ..._binding._config import Timeout
from ..._binding._errors import ConfigError
from ..._binding._log._fences import Holding
from ._help_and_mock_support import as_plain_method

P = ParamSpec("P")
R_co = TypeVar("R_co", covariant=True)


class Blocking:
    """Marks a class of replicated objects whose commands and queries block and return results, not coroutines.

    Type checkers need it for classes of your own:

    ```python
    class Stock(aioraft.Replicated): ...  # as the nodes have it


    class BlockingStock(aioraft.sync.Blocking, Stock): ...


    stock = cluster.object(BlockingStock, "stock")
    ```

    For the ready-made classes there are `aioraft.sync.Dict` and so on. `Blocking` changes only the types of commands
    and queries, so these classes declare blocking versions of their other methods, such as `Dict.watch`.
    """

    def __init_subclass__(cls, **kwargs: Any) -> None:
        """Show commands and queries as plain functions, so that their mocks return results too."""
        super().__init_subclass__(**kwargs)
        for name in dir(cls):
            if hasattr(method := getattr(cls, name, None), "made_by"):
                setattr(cls, name, _plain(method))

    def __new__(cls, *_args: Any, **_kwargs: Any) -> Self:
        """Raise `ConfigError`: a node needs an instance of the class without the base `Blocking`."""
        raise ConfigError(
            f"{cls.__name__} is a wrapper returned by object(): give a node the class that it wraps, such as a class "
            "from aioraft.objects"
        )


def _plain(method: Any) -> Callable[..., Any]:
    def call(*args: Any, **kwargs: Any) -> Any:
        return method(*args, **kwargs)

    return as_plain_method(call, method)


class BlockingCommandCall(Protocol[P, R_co]):
    """A blocking command. `timeout`: seconds, by default `Config.propose_timeout`; None waits for ever."""

    @overload
    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R_co: ...
    @overload
    def __call__(self, *args: Any, timeout: Timeout, **kwargs: Any) -> R_co: ...
    @overload
    def __call__(self, *args: Any, holding: Holding | None, **kwargs: Any) -> R_co: ...


class BlockingQueryCall(Protocol[P, R_co]):
    """A blocking query; see `aioraft.objects.QueryCall`."""

    @overload
    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R_co: ...
    @overload
    def __call__(self, *args: Any, stale: bool, timeout: Timeout = ..., **kwargs: Any) -> R_co: ...
    @overload
    def __call__(self, *args: Any, timeout: Timeout, **kwargs: Any) -> R_co: ...
