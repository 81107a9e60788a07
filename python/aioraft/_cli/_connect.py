"""The options that say how to reach a cluster, and `call_cluster`, which sends an operator's request to it."""

from __future__ import annotations

import argparse
import functools
import os
import socket
from collections.abc import Callable, Iterator, Sequence
from typing import Any, TypeVar

from aioraft import _core
from aioraft._binding._cluster._env_names import misspelled_command_variables
from aioraft._binding._cluster._env_settings import cluster_variable_warning, command_variable, split_list
from aioraft._binding._cluster._targets import endpoints_in
from aioraft._binding._config import TLS, check_cluster, parse_address
from aioraft._binding._errors import ConfigError
from aioraft._binding._wire._admin import AdminError

from ._command import CommandError, ExitStatus
from ._output import write_notice
from ._parser import Parser, check_argument, node_address, seconds

T = TypeVar("T")

_REDIRECTS_MAX = 3
"""How many redirections to another node a command follows."""

_CHOICE_TIMEOUT_S = 2.0
"""How long one of the nodes behind a name may take to report its status."""

_STATUS_BY_ERROR_KIND = {
    "unreachable": ExitStatus.UNREACHABLE,
    "turned-away": ExitStatus.UNREACHABLE,
    "lost": ExitStatus.UNKNOWN,
    "unknown": ExitStatus.UNKNOWN,
    "timed-out": ExitStatus.TIMED_OUT,
}


class _ExtendAction(argparse.Action):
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
    needs_node = not (isinstance(parser, Parser) and parser.reads_file)
    nodes = command_variable(os.environ, "AIORAFT_NODE") if needs_node else None
    cluster = "default"
    if needs_node and nodes is None and isinstance(parser, Parser) and not parser.is_given("--node"):
        from ._local_discovery import find_local_node  # most calls name their node

        if (local_node := find_local_node()) is not None:
            nodes = local_node.address if role == "admin" else f"unix:{local_node.socket}"
            cluster = local_node.cluster
    parser.add_argument(
        "--node",
        metavar="HOST:PORT",
        dest="nodes",
        type=addresses,
        action=_ExtendAction,
        required=needs_node and nodes is None,
        default=nodes,
        help="node address; separate several with commas or repeat --node to try them in order (default: the "
        "environment variable AIORAFT_NODE, or the node that Node.from_env runs for the application in this "
        "directory)",
    )
    parser.add_argument(
        "--cluster",
        metavar="NAME",
        type=parse_cluster,
        default=command_variable(os.environ, "AIORAFT_CLUSTER") or cluster,
        help="the cluster's name (default: AIORAFT_CLUSTER, or 'default')",
    )
    add_tls_arguments(parser, role=role)


def add_tls_arguments(parser: argparse.ArgumentParser, *, role: str) -> None:
    """Add the options that `tls_from_arguments` reads. `role` is the role that the certificate must name."""
    for option, what in (
        ("cert", f"the client certificate, which must name aioraft:role:{role}"),
        ("key", "the private key of that certificate"),
        ("ca", "the CA that issued the nodes' certificates; all three options are required if the nodes use TLS"),
    ):
        variable = f"AIORAFT_TLS_{option.upper()}"
        default = command_variable(os.environ, variable)
        parser.add_argument(f"--tls-{option}", metavar="FILE", default=default, help=f"{what} (default: {variable})")


def warn_of_variables(parser: Parser) -> None:
    """Print a warning for each probable mistake in the variables that the command of `parser` reads."""
    for warning in misspelled_command_variables(os.environ):
        write_notice(parser.prog, warning)
    if not parser.is_given("--cluster") and (problem := cluster_variable_warning(os.environ)):
        write_notice(parser.prog, problem)


def add_timeout_argument(parser: argparse.ArgumentParser, default: float, what: str) -> None:
    parser.add_argument(
        "--timeout", metavar="SECONDS", type=seconds, default=default, help=f"{what} (default: %(default)g)"
    )


def add_node_arguments(parser: argparse.ArgumentParser, *, timeout: float, json: bool = True) -> None:
    """Add the options of commands for operators: those of `add_cluster_arguments`, `--timeout` and `--json`."""
    add_cluster_arguments(parser, role="admin", addresses=_parse_addresses)
    add_timeout_argument(parser, timeout, "give up on a node after this time")
    if json:
        parser.add_argument(
            "--json",
            action="store_true",
            help="print one JSON object, whose keys are in docs/reference/cli.md#json-output",
        )


def call_cluster(
    arguments: argparse.Namespace,
    call: Callable[[_core.AdminClient, float], T],
    *,
    changes: bool,
    is_for_one_node: bool = False,
) -> T:
    """Call the first node that can be reached, or the leader that it names. Raises CommandError.

    `changes` is true if the call changes something. Such a call is not retried on another node if the first node may
    have carried it out. `is_for_one_node` is as for `admin_client_factory`.
    """
    failures: list[str] = []
    connect = admin_client_factory(arguments, is_for_one_node=is_for_one_node)
    for address in arguments.nodes if is_for_one_node else _members_first(arguments.nodes, connect):
        try:
            return _call_following_redirects(connect, address, arguments.timeout, call)
        except AdminError as error:
            if error.kind not in ("unreachable", "turned-away") and (changes or error.kind != "lost"):
                raise CommandError(str(error), exit_status_of_admin(error)) from error
            # "turned-away" means that the connection was refused in the handshake. That message lacks the address.
            failures.append(f"{address}: {error}" if error.kind == "turned-away" else str(error))
    if arguments.tls_ca is None and any("TLS only" in it for it in failures):
        failures.append("for this command, set AIORAFT_TLS_CERT, AIORAFT_TLS_KEY and AIORAFT_TLS_CA")
    raise CommandError("; ".join(failures), ExitStatus.UNREACHABLE)


def _members_first(addresses: Sequence[str], connect: Callable[[str], _core.AdminClient]) -> Iterator[str]:
    """Yield the addresses in order, but last those of nodes without a cluster, such as one that has lost its disk."""
    postponed: list[str] = []
    for address in addresses:
        if len(addresses) > 1 and _lacks_cluster(connect(address)):
            postponed.append(address)
        else:
            yield address
    yield from postponed


def _lacks_cluster(client: _core.AdminClient) -> bool:
    kind, _, lineage = client.probe(_CHOICE_TIMEOUT_S)
    return kind == "node" and int(lineage, 16) == 0


def exit_status_of_admin(error: AdminError) -> ExitStatus:
    """Return the exit status for an error of an operator's request."""
    return _STATUS_BY_ERROR_KIND.get(error.kind, ExitStatus.REFUSED)


def admin_client_factory(
    arguments: argparse.Namespace, *, is_for_one_node: bool = False
) -> Callable[[str], _core.AdminClient]:
    """Return a function that makes a client for the node at an address. Raises CommandError.

    If that name stands for several nodes, the function chooses one that works. With `is_for_one_node` it does not,
    because the command must not act on another node while the intended one is unwell.
    """
    new_client = functools.partial(_core.AdminClient, cluster=arguments.cluster, tls=tls_from_arguments(arguments))
    if is_for_one_node:
        return new_client

    def connect(address: str) -> _core.AdminClient:
        clients = [new_client(address, endpoint=endpoint) for endpoint in machines_of(address)]
        return _choose(clients) or new_client(address)

    return connect


def machines_of(address: str) -> list[str]:
    """Return the IP addresses of a name that stands for several machines, with the port; otherwise none."""
    try:
        found = socket.getaddrinfo(*parse_address("a node", address), type=socket.SOCK_STREAM)
    except (OSError, UnicodeError, ConfigError):  # the request to that address reports it
        return []
    endpoints = endpoints_in(found)
    # One address of each IP version is usually a single machine, as with "localhost".
    families = {family for family, *_ in found}
    return endpoints if len(endpoints) > len(families) else []


def _choose(clients: Sequence[_core.AdminClient]) -> _core.AdminClient | None:
    """Return the first client whose node has a leader and works, or else the first that answers; None if none does.

    The command's own request could not find that out: after a timeout, a change must not be sent to another node.
    """
    answering: _core.AdminClient | None = None
    for client in clients:
        try:
            status = client.status(_CHOICE_TIMEOUT_S)
        except AdminError:
            continue
        reachable = {status["id"], *(peer["id"] for peer in status["peers"] if peer["connected"])}
        if status["leader"] in reachable and status["impairment"] is None:
            return client
        answering = answering or client
    return answering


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
                # The caller goes on with its next address, which may lead to that node by another route.
                raise AdminError(
                    f"{reason}; the request to {address} failed, so run the command on that machine: {error}",
                    "unreachable",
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
    return [node_address(part) for part in split_list(text) or [text]]


def parse_cluster(text: str) -> str:
    return check_argument(lambda: check_cluster(text))


def add_group_argument(parser: argparse._ActionsContainer) -> None:
    """Add `--group`, which applies a command to one group. Pass its value as `group` to the calls of `_core`."""
    parser.add_argument(
        "--group", metavar="KIND/NAME", type=parse_group, help="operate on this group instead of the main log"
    )


def parse_group(text: str) -> tuple[str, str]:
    kind, slash, name = text.partition("/")
    if not kind or not slash or not name:
        raise argparse.ArgumentTypeError(f"{text!r} is not KIND/NAME: `aioraft groups` lists both")
    return kind, name
