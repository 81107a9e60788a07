"""Sends a request to all peers of a node, for information that each node has only about itself."""

from __future__ import annotations

import argparse
from collections.abc import Callable
from typing import TypeVar

from aioraft import _core
from aioraft._binding._wire._admin import AdminError

from .._connect import admin_client_factory
from ._members import Members

T = TypeVar("T")


def query_peers(
    arguments: argparse.Namespace,
    members: Members,
    asked: int,
    call: Callable[[_core.AdminClient, float], T],
    failure: str,
) -> tuple[dict[int, T], list[str]]:
    """Call the members that are connected to the node `asked`, all at once, so that their timeouts do not add up.

    Return the answers by the nodes' ids, and for each node without an answer a sentence with `failure`.
    """
    from concurrent.futures import ThreadPoolExecutor  # most commands do not need it

    connect = admin_client_factory(arguments)
    peers = [member for member in members["members"] if member["connected"] and member["id"] != asked]

    def call_peer(address: str) -> T:
        return call(connect(address), arguments.timeout)  # `connect` looks the name up, which may be slow too

    with ThreadPoolExecutor(max(1, len(peers))) as threads:
        calls = {member["id"]: threads.submit(call_peer, member["address"]) for member in peers}
    answers: dict[int, T] = {}
    errors: list[str] = []
    for node, future in calls.items():
        try:
            answers[node] = future.result()
        except AdminError as error:
            errors.append(f"node {node} {failure}: {error}")
    return answers, errors
