"""Asks a cluster's recorded members whether they are running, before `aioraft recover` removes them (rule M3).

A recovered node stops every member that connects to it. Beside a working majority, that loses acknowledged writes.
"""

from __future__ import annotations

import argparse
import socket
from collections.abc import Collection, Mapping
from typing import Final

from aioraft import _core
from aioraft._binding._config import parse_address
from aioraft._binding._errors import ConfigError

from .._command import CommandError, ExitStatus
from .._connect import add_tls_arguments, machines_of, tls_from_arguments
from ._data_dir import StoredNode

_TIMEOUT_S: Final = 3.0


def add_member_check_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--assume-stopped",
        action="store_true",
        help="continue even if it cannot be verified that a member is stopped; never accepts one that is seen running",
    )
    add_tls_arguments(parser, role="admin")


def require_stopped_members(
    arguments: argparse.Namespace, node: StoredNode, lost: Collection[int], addresses: Mapping[int, Collection[str]]
) -> None:
    """Raise `CommandError` if a member of the cluster of `node` runs at one of its `addresses`, or may be running."""
    from concurrent.futures import ThreadPoolExecutor  # `aioraft --help` does not need it

    distinct = sorted({address for known in addresses.values() for address in known})
    with ThreadPoolExecutor(max(1, len(distinct))) as threads:
        machines = list(threads.map(machines_of, distinct))
    targets: list[tuple[str, str | None]] = []
    for address, endpoints in zip(distinct, machines, strict=True):
        targets += [(address, endpoint) for endpoint in endpoints] or [(address, None)]
    with ThreadPoolExecutor(max(1, len(targets))) as threads:
        probes = [threads.submit(_probe, arguments, node["cluster"], *target) for target in targets]

    # A cluster's lineage is the identity of one of its initial members. A recovery keeps it, and a restore does not.
    own_lineages = {founder["identity"] for founder in node["founders"]}
    running: list[str] = []
    unverified = [f"no address of node {member} is recorded" for member in lost if member not in addresses]
    for (address, endpoint), probe in zip(targets, probes, strict=True):
        kind, member, detail = probe.result()
        if kind == "node" and detail in own_lineages:
            running.append(f"node {member} at {endpoint or address}")
        elif kind == "unverified":
            unverified.append(detail if detail.startswith(address) else f"{address}: {detail}")
    if running:
        raise CommandError(
            f"this cluster is still running ({', '.join(running)}), so nothing was changed. If it has a leader, as "
            "`aioraft status` shows, it needs no recovery: start this node. Otherwise stop all nodes, and recover the "
            "directory with the newest log",
            ExitStatus.REFUSED,
        )
    if unverified and not arguments.assume_stopped:
        raise CommandError(
            f"a member may still be running, so nothing was changed ({'; '.join(unverified)}). If the nodes use TLS, "
            "give the operator's certificate with --tls-cert, --tls-key and --tls-ca. Otherwise make sure that all "
            "members are stopped, and add --assume-stopped",
            ExitStatus.REFUSED,
        )


def _probe(arguments: argparse.Namespace, cluster: str, address: str, endpoint: str | None) -> tuple[str, int, str]:
    """Return what `AdminClient.probe` does.

    The first attempt has no TLS. Even a node with TLS answers that in its own protocol, which tells it from other
    servers whose certificates are not trusted here.
    """
    answer = _core.AdminClient(address, cluster=cluster, endpoint=endpoint).probe(_TIMEOUT_S)
    if answer[0] != "unverified":
        return answer
    if (tls := tls_from_arguments(arguments)) is not None:
        encrypted = _core.AdminClient(address, cluster=cluster, tls=tls, endpoint=endpoint).probe(_TIMEOUT_S)
        if encrypted[0] in ("node", "other-name"):
            return encrypted
        if encrypted[0] == "unverified":
            answer = encrypted
    if _is_web_server(endpoint or address):
        return "no-node", 0, ""
    return answer


def _is_web_server(address: str) -> bool:
    """Some web servers wait for the end of a line, so they are as silent to a handshake as a frozen node is."""
    try:
        with socket.create_connection(parse_address("a member", address), timeout=_TIMEOUT_S / 3) as connection:
            connection.sendall(b"OPTIONS * HTTP/1.0\r\n\r\n")
            return connection.recv(5) == b"HTTP/"
    except (OSError, ConfigError):
        return False
