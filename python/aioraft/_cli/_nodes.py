"""What commands for a running cluster share: which nodes they ask, and what the errors of these nodes mean."""

from __future__ import annotations

import argparse
import contextlib
import functools
import os
from collections.abc import AsyncGenerator, Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Any, TypeVar, cast

from aioraft import _core
from aioraft._admin import AdminError
from aioraft._config import check_cluster, check_id, parse_address
from aioraft._errors import ConfigError, NodeClosedError, Outcome, RaftError

from ._command import CommandError, ExitStatus, seconds

if TYPE_CHECKING:
    from aioraft._client import Client
    from aioraft._config import TLS, Config

    from ._members import Members

__all__ = [
    "add_cluster_arguments",
    "add_node_arguments",
    "ask",
    "checked",
    "client_addresses",
    "connected",
    "connecting",
    "ids_of",
    "member",
    "node_address",
    "node_id",
    "status_of",
    "tls_of",
]


T = TypeVar("T")

_HOPS = 3
"""How often a command follows a node's answer that another node leads."""

_STATUSES = {
    "unreachable": ExitStatus.UNREACHABLE,
    "turned-away": ExitStatus.UNREACHABLE,
    "lost": ExitStatus.UNKNOWN,
    "unknown": ExitStatus.UNKNOWN,
    "refused": ExitStatus.REFUSED,
    "not-leader": ExitStatus.REFUSED,
    "timed-out": ExitStatus.LATE,
    "closed": ExitStatus.REFUSED,
    "unsupported": ExitStatus.REFUSED,
    "forming": ExitStatus.REFUSED,
}


class _Extend(argparse.Action):
    """Collects the values of a repeated option. They replace the default."""

    def __call__(
        self,
        parser: argparse.ArgumentParser,
        namespace: argparse.Namespace,
        values: str | Sequence[Any] | None,
        option_string: str | None = None,
    ) -> None:
        before: Any = getattr(namespace, self.dest)
        setattr(namespace, self.dest, [*(before if isinstance(before, list) else ()), *(values or ())])


def add_cluster_arguments(parser: argparse.ArgumentParser, *, role: str, addresses: Callable[[str], list[str]]) -> None:
    """Add the options for the nodes, the cluster and TLS, whose certificate must name `role`."""
    nodes = os.environ.get("AIORAFT_NODE") or None
    parser.add_argument(
        "--node",
        metavar="HOST:PORT",
        dest="nodes",
        type=addresses,
        action=_Extend,
        required=nodes is None,
        default=nodes,
        help="where a node listens; several, with commas between or each behind a --node, are tried in turn (default: "
        "AIORAFT_NODE of the environment)",
    )
    parser.add_argument(
        "--cluster",
        metavar="NAME",
        type=_cluster,
        default=os.environ.get("AIORAFT_CLUSTER") or "default",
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
    add_cluster_arguments(parser, role="admin", addresses=_addresses)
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


def ask(arguments: argparse.Namespace, call: Callable[[_core.AdminClient, float], T], *, changes: bool) -> T:
    """Call the first node that can be reached, or the leader that it names. Raises CommandError.

    A call that `changes` something is not repeated on another node if it may have been carried out.
    """
    failures: list[str] = []
    connect = connecting(arguments)
    for address in arguments.nodes:
        try:
            return _follow(connect, address, arguments.timeout, call)
        except AdminError as error:
            if error.kind not in ("unreachable", "turned-away") and (changes or error.kind != "lost"):
                raise CommandError(str(error), status_of_admin(error)) from error
            # This message is from the node, and does not contain its address.
            failures.append(f"{address}: {error}" if error.kind == "turned-away" else str(error))
    raise CommandError("; ".join(failures), ExitStatus.UNREACHABLE)


def status_of_admin(error: AdminError) -> ExitStatus:
    """Return the exit status for an error of an operator's request."""
    return _STATUSES[error.kind]


def status_of(error: Exception) -> ExitStatus:
    """Return the exit status for an error of a client's call."""
    if isinstance(error, RaftError) and error.outcome is Outcome.UNKNOWN:
        return ExitStatus.UNKNOWN
    return ExitStatus.LATE if isinstance(error, TimeoutError) else ExitStatus.REFUSED


def connecting(arguments: argparse.Namespace) -> Callable[[str], _core.AdminClient]:
    """Return a function that makes a client for the node at an address. Raises CommandError."""
    return functools.partial(_core.AdminClient, cluster=arguments.cluster, tls=tls_of(arguments))


def _follow(
    connect: Callable[[str], _core.AdminClient],
    address: str,
    timeout: float,
    call: Callable[[_core.AdminClient, float], T],
) -> T:
    """Call a node, or the leader that it names."""
    reason: str | None = None
    hops = 0
    while True:
        try:
            return call(connect(address), timeout)
        except AdminError as error:
            if error.kind == "not-leader" and error.leader_address and hops < _HOPS:
                address, reason = error.leader_address, str(error)
                hops += 1
            elif reason is not None and error.kind in ("unreachable", "turned-away"):
                raise CommandError(
                    f"{reason}; that failed, so ask from its machine: {error}", ExitStatus.UNREACHABLE
                ) from error
            else:
                raise


def tls_of(arguments: argparse.Namespace) -> TLS | None:
    files = {f"--tls-{what}": getattr(arguments, f"tls_{what}") for what in ("cert", "key", "ca")}
    missing = [option for option, file in files.items() if file is None]
    if len(missing) == len(files):
        return None
    from aioraft._config import TLS  # it loads asyncio

    if missing:
        raise CommandError(f"{missing[0]} is missing: TLS takes all of {', '.join(files)}", ExitStatus.USAGE)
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


def node_address(text: str) -> str:
    """Check an argument "host:port", and return it."""
    return checked(lambda: parse_address("HOST:PORT", text) and text)


def node_id(text: str) -> int:
    if not text.isascii() or not text.isdigit():
        raise argparse.ArgumentTypeError(f"{text!r} is no node's id, which is a whole number from 1 on")
    return checked(lambda: check_id("ID", int(text)))


def member(text: str) -> int | str:
    """Parse the id or the name of a member."""
    return node_id(text) if text.lstrip("+-").isdigit() or not text else text


def ids_of(arguments: argparse.Namespace, named: Iterable[int | str]) -> list[int]:
    """Return the ids of members that are given by id or name. Raises CommandError."""
    wanted = list(dict.fromkeys(named))
    if all(isinstance(it, int) for it in wanted):
        return cast("list[int]", wanted)
    found = cast("Members", ask(arguments, lambda client, timeout: client.members(timeout), changes=False))
    by_name: dict[str, list[int]] = {}
    for known in found["members"]:
        if "name" in known["metadata"]:
            by_name.setdefault(known["metadata"]["name"], []).append(known["id"])
    ids: list[int] = []
    for it in wanted:
        of_it = [it] if isinstance(it, int) else by_name.get(it, [])
        if not of_it:
            names = f"their names are {', '.join(by_name)}" if by_name else "none of them has a name"
            raise CommandError(f"{it!r} is no member's id or name: {names}", ExitStatus.REFUSED)
        if len(of_it) > 1:
            raise CommandError(
                f"nodes {' and '.join(map(str, of_it))} have the name {it!r}: give an id", ExitStatus.REFUSED
            )
        ids += of_it
    return list(dict.fromkeys(ids))


def _addresses(text: str) -> list[str]:
    return [node_address(part.strip()) for part in text.split(",")]


def _cluster(text: str) -> str:
    return checked(lambda: check_cluster(text))


def checked(check: Callable[[], T]) -> T:
    """Return the result of `check`. Its `ConfigError` becomes an error about an argument."""
    try:
        return check()
    except ConfigError as error:
        raise argparse.ArgumentTypeError(str(error)) from error


def client_addresses(text: str) -> list[str]:
    """Parse the addresses of nodes, with commas between them."""
    from aioraft._client import _check_addresses  # only clients need it, and all that it loads

    return checked(lambda: _check_addresses([part.strip() for part in text.split(",")]))


@contextlib.asynccontextmanager
async def connected(arguments: argparse.Namespace, config: Config, seconds: float = 30.0) -> AsyncGenerator[Client]:
    """Connect to the cluster as a client. Raises CommandError if no node accepts it within `seconds`."""
    import asyncio  # only clients need it

    from aioraft._client import connect

    client = connect(arguments.nodes, cluster=arguments.cluster, config=config)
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
