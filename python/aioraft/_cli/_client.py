"""Connects a command to a cluster as a client. Commands for operators do not import this, and so start faster."""

from __future__ import annotations

import argparse
import asyncio
import contextlib
from collections.abc import AsyncGenerator, Awaitable, Callable
from typing import Any, TypeVar

from aioraft._binding._cluster._calls import Calls
from aioraft._binding._cluster._client import Client, _check_addresses, connect
from aioraft._binding._cluster._env_settings import split_list
from aioraft._binding._config import Config
from aioraft._binding._errors import ConfigError, NodeClosedError, Outcome, RaftError
from aioraft._binding._wire._host_info_queries import HasGroup
from aioraft.objects import Counter

from ._command import CommandError, ExitStatus
from ._connect import add_cluster_arguments, add_timeout_argument, tls_from_arguments
from ._parser import check_argument

T = TypeVar("T")


def add_client_arguments(parser: argparse.ArgumentParser, *, timeout: float) -> None:
    """Add the options of commands that connect as a client: `--timeout`, and those of `add_cluster_arguments`."""
    add_timeout_argument(parser, timeout, "give up after this time")
    add_cluster_arguments(parser, role="client", addresses=client_addresses)


def client_config(arguments: argparse.Namespace) -> Config:
    return Config(tls=tls_from_arguments(arguments), propose_timeout=arguments.timeout, read_timeout=arguments.timeout)


def exit_status_of(error: Exception) -> ExitStatus:
    """Return the exit status for an error of a client's call."""
    if isinstance(error, RaftError) and error.outcome is Outcome.UNKNOWN:
        return ExitStatus.UNKNOWN
    return ExitStatus.TIMED_OUT if isinstance(error, TimeoutError) else ExitStatus.REFUSED


def client_addresses(text: str) -> list[str]:
    """Parse the addresses of nodes, with commas between them."""
    return check_argument(lambda: _check_addresses(split_list(text) or [text]))


@contextlib.asynccontextmanager
async def connect_client(
    arguments: argparse.Namespace, config: Config, seconds: float = 30.0, *, is_stale: bool = False
) -> AsyncGenerator[Client]:
    """Connect to the cluster as a client. Raises CommandError if no node accepts it within `seconds`.

    With `is_stale`, the client only makes stale queries of the node that it reaches. It does not wait for a session,
    which needs a majority.
    """
    client = connect(arguments.nodes, cluster=arguments.cluster, config=config)
    if is_stale:
        started = client._start_for_stale_queries(keeps_host=True)
        try:
            yield client
        except RaftError as error:
            refusal = started.exception() if started.done() else None
            if refusal is None and not isinstance(error, TimeoutError):
                raise
            raise CommandError(str(refusal or error), ExitStatus.UNREACHABLE) from error
        finally:
            await client.aclose()
        return
    try:
        async with asyncio.timeout(seconds):
            await client.start()
    except TimeoutError as error:
        raise CommandError(
            f"no node has responded for {seconds:g} s, or there is no leader", ExitStatus.UNREACHABLE
        ) from error
    except (ConfigError, NodeClosedError) as error:
        raise CommandError(str(error), ExitStatus.UNREACHABLE) from error
    try:
        yield client
    finally:
        await client.aclose()


def call_log(
    arguments: argparse.Namespace,
    action: Callable[[Calls[Any]], Awaitable[T]],
    make: Callable[[], object] = Counter,
    *,
    is_stale: bool = False,
    creates: bool = False,
) -> T:
    """Connect, and call `action` with the result of `open_log` for `--group`. Raises CommandError."""
    config, group = client_config(arguments), arguments.group

    async def main() -> T:
        # Opening a group needs a majority.
        async with connect_client(arguments, config, arguments.timeout, is_stale=is_stale and not group) as client:
            return await action(await open_log(client, group, make, creates=creates))

    try:
        return asyncio.run(main())
    except (RaftError, TypeError, UnicodeError, OverflowError) as error:
        raise CommandError(str(error), exit_status_of(error)) from error


async def open_log(
    client: Client, group: tuple[str, str] | None, make: Callable[[], object] = Counter, *, creates: bool = False
) -> Calls[Any]:
    """Return a group, or without one the client. Any class will do as `make` if no object of the group is called.

    Raises CommandError if there is no such group, unless the command `creates` it.
    """
    if group is None:
        return client
    kind, name = group
    if not creates and not await has_group(client, group):
        raise CommandError(f"there is no group {f'{kind}/{name}'!r}: `aioraft groups` lists all", ExitStatus.REFUSED)
    return await client.groups(kind, make).open(name)


async def has_group(client: Client, group: tuple[str, str]) -> bool:
    """Return whether the group exists. Raises CommandError if the node's release cannot look it up."""
    try:
        return bool(await client._session.ask(HasGroup(*group), bool, client.config.read_timeout, stale=False))
    except ValueError as error:
        raise CommandError(
            "the node runs a release that cannot look up a group: upgrade it", ExitStatus.REFUSED
        ) from error
