"""How a command reaches a cluster: its options for that, operators' requests, and clients."""

from __future__ import annotations

import argparse
import contextlib
import functools
import os
from collections.abc import AsyncGenerator, Callable, Sequence
from typing import TYPE_CHECKING, Any, TypeVar

from aioraft import _core
from aioraft._config import TLS, Config, check_cluster
from aioraft._errors import ConfigError, NodeClosedError, Outcome, RaftError
from aioraft._wire._admin import AdminError

from ._command import CommandError, ExitStatus
from ._parser import Parser, check_argument, node_address, seconds

if TYPE_CHECKING:
    from aioraft._cluster._client import Client
    from aioraft._cluster._groups import Group

__all__ = [
    "add_client_arguments",
    "add_cluster_arguments",
    "add_group_argument",
    "add_node_arguments",
    "admin_client_factory",
    "call_cluster",
    "client_addresses",
    "client_config",
    "connect_client",
    "exit_status_of",
    "has_group",
    "open_group",
    "parse_group",
    "tls_from_arguments",
]


T = TypeVar("T")

_REDIRECTS_MAX = 3
"""How many redirections to another node a command follows."""

_STATUS_BY_ERROR_KIND = {
    "unreachable": ExitStatus.UNREACHABLE,
    "turned-away": ExitStatus.UNREACHABLE,
    "lost": ExitStatus.UNKNOWN,
    "unknown": ExitStatus.UNKNOWN,
    "refused": ExitStatus.REFUSED,
    "not-leader": ExitStatus.REFUSED,
    "timed-out": ExitStatus.TIMED_OUT,
    "closed": ExitStatus.REFUSED,
    "unsupported": ExitStatus.REFUSED,
    "forming": ExitStatus.REFUSED,
    "retired": ExitStatus.REFUSED,
}


class _Extend(argparse.Action):
    """Collects the values of a repeated option. They replace the default instead of extending it."""

    def __call__(
        self,
        parser: argparse.ArgumentParser,
        namespace: argparse.Namespace,
        values: str | Sequence[Any] | None,
        option_string: str | None = None,
    ) -> None:
        previous: Any = getattr(namespace, self.dest)
        setattr(namespace, self.dest, [*(previous if isinstance(previous, list) else ()), *(values or ())])


def add_cluster_arguments(parser: argparse.ArgumentParser, *, role: str, addresses: Callable[[str], list[str]]) -> None:
    """Add the options for the nodes, the cluster and TLS. `role` is the role that the TLS certificate must name."""
    nodes = os.environ.get("AIORAFT_NODE") or None
    cluster = "default"
    if nodes is None and isinstance(parser, Parser) and not parser.is_given("--node"):
        from ._nearby import nearby_node  # most calls name their node

        if (nearby := nearby_node()) is not None:
            nodes, cluster = nearby.address if role == "admin" else f"unix:{nearby.socket}", nearby.cluster
    parser.add_argument(
        "--node",
        metavar="HOST:PORT",
        dest="nodes",
        type=addresses,
        action=_Extend,
        required=nodes is None,
        default=nodes,
        help="where a node listens; separate several by commas or repeat --node: they are tried in turn (default: "
        "AIORAFT_NODE of the environment, or the node that Node.from_env runs for the application in this folder)",
    )
    parser.add_argument(
        "--cluster",
        metavar="NAME",
        type=_parse_cluster,
        default=os.environ.get("AIORAFT_CLUSTER") or cluster,
        help="the cluster's name (default: AIORAFT_CLUSTER, or 'default')",
    )
    for option, what in (
        ("cert", f"this tool's certificate, which names aioraft:role:{role}"),
        ("key", "the private key of that certificate"),
        ("ca", "the CA that the nodes' certificates come from; all three are needed where the nodes have TLS"),
    ):
        variable = f"AIORAFT_TLS_{option.upper()}"
        default = os.environ.get(variable) or None
        parser.add_argument(f"--tls-{option}", metavar="FILE", default=default, help=f"{what} (default: {variable})")


def add_node_arguments(parser: argparse.ArgumentParser, *, timeout: float, json: bool = True) -> None:
    """Add the options of commands for operators: those of `add_cluster_arguments`, `--timeout` and `--json`."""
    add_cluster_arguments(parser, role="admin", addresses=_parse_addresses)
    parser.add_argument(
        "--timeout",
        metavar="SECONDS",
        type=seconds,
        default=timeout,
        help="give up on a node after this time (default: %(default)g)",
    )
    if json:
        parser.add_argument(
            "--json", action="store_true", help="print one JSON object, whose keys are in docs/reference/json.md"
        )


def add_client_arguments(parser: argparse.ArgumentParser, *, timeout: float) -> None:
    """Add the options of commands that connect as a client: `--timeout`, and those of `add_cluster_arguments`."""
    parser.add_argument(
        "--timeout",
        metavar="SECONDS",
        type=seconds,
        default=timeout,
        help="give up after this time (default: %(default)g)",
    )
    add_cluster_arguments(parser, role="client", addresses=client_addresses)


def client_config(arguments: argparse.Namespace) -> Config:
    return Config(tls=tls_from_arguments(arguments), propose_timeout=arguments.timeout, read_timeout=arguments.timeout)


def call_cluster(arguments: argparse.Namespace, call: Callable[[_core.AdminClient, float], T], *, changes: bool) -> T:
    """Call the first node that can be reached, or the leader that it names. Raises CommandError.

    `changes` is true if the call changes something. Such a call is not repeated on another node if the first node may
    have carried it out.
    """
    failures: list[str] = []
    connect = admin_client_factory(arguments)
    for address in arguments.nodes:
        try:
            return _call_following_redirects(connect, address, arguments.timeout, call)
        except AdminError as error:
            if error.kind not in ("unreachable", "turned-away") and (changes or error.kind != "lost"):
                raise CommandError(str(error), exit_status_of_admin(error)) from error
            # "turned-away" means that the connection was refused in the handshake. That message lacks the address.
            failures.append(f"{address}: {error}" if error.kind == "turned-away" else str(error))
    raise CommandError("; ".join(failures), ExitStatus.UNREACHABLE)


def exit_status_of_admin(error: AdminError) -> ExitStatus:
    """Return the exit status for an error of an operator's request."""
    return _STATUS_BY_ERROR_KIND[error.kind]


def exit_status_of(error: Exception) -> ExitStatus:
    """Return the exit status for an error of a client's call."""
    if isinstance(error, RaftError) and error.outcome is Outcome.UNKNOWN:
        return ExitStatus.UNKNOWN
    return ExitStatus.TIMED_OUT if isinstance(error, TimeoutError) else ExitStatus.REFUSED


def admin_client_factory(arguments: argparse.Namespace) -> Callable[[str], _core.AdminClient]:
    """Return a function that makes a client for the node at an address. Raises CommandError."""
    return functools.partial(_core.AdminClient, cluster=arguments.cluster, tls=tls_from_arguments(arguments))


def _call_following_redirects(
    connect: Callable[[str], _core.AdminClient],
    address: str,
    timeout: float,
    call: Callable[[_core.AdminClient, float], T],
) -> T:
    """Call a node, or the leader that it names."""
    reason: str | None = None
    redirects = 0
    while True:
        try:
            return call(connect(address), timeout)
        except AdminError as error:
            if error.kind == "not-leader" and error.leader_address and redirects < _REDIRECTS_MAX:
                address, reason = error.leader_address, str(error)
                redirects += 1
            elif reason is not None and error.kind in ("unreachable", "turned-away"):
                raise CommandError(
                    f"{reason}; asking {address} failed, so ask from its machine: {error}", ExitStatus.UNREACHABLE
                ) from error
            else:
                raise


def tls_from_arguments(arguments: argparse.Namespace) -> TLS | None:
    files = {f"--tls-{what}": getattr(arguments, f"tls_{what}") for what in ("cert", "key", "ca")}
    missing = [option for option, file in files.items() if file is None]
    if len(missing) == len(files):
        return None
    if missing:
        raise CommandError(f"{missing[0]} is missing: TLS needs all of {', '.join(files)}", ExitStatus.USAGE)
    try:
        tls = TLS(cert=arguments.tls_cert, key=arguments.tls_key, ca=arguments.tls_ca)
    except ConfigError as error:
        raise CommandError(str(error), ExitStatus.USAGE) from error
    for option, file in files.items():
        try:
            open(file, "rb").close()
        except OSError as error:
            raise CommandError(f"{option} {file} cannot be read: {error.strerror}", ExitStatus.USAGE) from error
    return tls


def _parse_addresses(text: str) -> list[str]:
    return [node_address(part.strip()) for part in text.split(",")]


def _parse_cluster(text: str) -> str:
    return check_argument(lambda: check_cluster(text))


def client_addresses(text: str) -> list[str]:
    """Parse the addresses of nodes, with commas between them."""
    from aioraft._cluster._client import _check_addresses  # only clients need this module and its imports

    return check_argument(lambda: _check_addresses([part.strip() for part in text.split(",")]))


@contextlib.asynccontextmanager
async def connect_client(
    arguments: argparse.Namespace, config: Config, seconds: float = 30.0, *, is_stale: bool = False
) -> AsyncGenerator[Client]:
    """Connect to the cluster as a client. Raises CommandError if no node accepts it within `seconds`.

    With `is_stale`, the client only makes stale queries of the node that it reaches. It does not wait for a session,
    which needs a majority.
    """
    import asyncio  # only clients need it

    from aioraft._cluster._client import connect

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
            f"no node has answered for {seconds:g} s, or there is no leader", ExitStatus.UNREACHABLE
        ) from error
    except (ConfigError, NodeClosedError) as error:
        raise CommandError(str(error), ExitStatus.UNREACHABLE) from error
    try:
        yield client
    finally:
        await client.aclose()


async def open_group(client: Client, group: tuple[str, str], make: Callable[[], T], *, creates: bool) -> Group[T]:
    """Open the group of `--group`. Raises CommandError if there is none, unless the command `creates` it."""
    kind, name = group
    if not creates and not await has_group(client, group):
        raise CommandError(f"there is no group {f'{kind}/{name}'!r}: `aioraft groups` lists all", ExitStatus.REFUSED)
    return await client.groups(kind, make).open(name)


async def has_group(client: Client, group: tuple[str, str]) -> bool:
    """Raises CommandError if the node cannot tell."""
    from aioraft._wire._questions import HasGroup  # only clients need it

    try:
        return bool(await client._session.ask(HasGroup(*group), bool, client.config.read_timeout, stale=False))
    except ValueError as error:
        raise CommandError(
            "the node runs a release that cannot look up a group: upgrade it", ExitStatus.REFUSED
        ) from error


def add_group_argument(parser: argparse._ActionsContainer) -> None:
    """Add `--group`, which applies a command to one group. Pass its value as `group` to the calls of `_core`."""
    parser.add_argument(
        "--group", metavar="KIND/NAME", type=parse_group, help="do it for this group, not for the cluster's own log"
    )


def parse_group(text: str) -> tuple[str, str]:
    kind, slash, name = text.partition("/")
    if not kind or not slash or not name:
        raise argparse.ArgumentTypeError(f"{text!r} is not KIND/NAME: `aioraft groups` lists both")
    return kind, name
