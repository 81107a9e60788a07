"""Asks the other members too, for what each node knows only of itself."""

from __future__ import annotations

import argparse
from collections.abc import Callable
from typing import TypeVar

from aioraft import _core
from aioraft._binding._wire._admin import AdminError

from .._connect import admin_client_factory
from ._members import Members

T = TypeVar("T")


def ask_others(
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
    others = [it for it in members["members"] if it["connected"] and it["id"] != asked]
    with ThreadPoolExecutor(max(1, len(others))) as threads:
        calls = {it["id"]: threads.submit(call, connect(it["address"]), arguments.timeout) for it in others}
    answers: dict[int, T] = {}
    errors: list[str] = []
    for node, ended in calls.items():
        try:
            answers[node] = ended.result()
        except AdminError as error:
            errors.append(f"node {node} {failure}: {error}")
    return answers, errors
