"""Serves a node's locks, groups and metrics in the admin application."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import types
from collections.abc import Mapping
from typing import Any, Final, cast

from .._binding._cluster._calls import Calls
from .._binding._cluster._node import Node
from .._binding._errors import ConfigError, RaftError
from .._binding._wire._status import GroupOrder
from ._messages import IS_CLIENT_MESSAGE, Answer, json_answer, text_answer
from ._report import all_holders, holder_as_dict

_SEARCHED_MAX: Final = 10_000
"""The maximum number of locks that one search reads. Reading that many blocks the event loop for some milliseconds."""
_SHOWN_MAX: Final = 100
_INVENTORY_S: Final = 1.0

_PUBLIC_LABELS: Final = frozenset(
    {"cluster", "node", "member", "peer", "le", "event", "limit", "outcome", "queue", "reason", "state"}
)
"""The labels that name no object, timer or group. A stranger gets no series with another label."""


async def answer_locks(node: Calls[Any], search: str) -> Answer:
    """Return the lock holders with `search` in their `kind`, `name`, `who`, `note` or group, and how many there are."""
    held, more = await all_holders(node, _SEARCHED_MAX)
    wanted = search.casefold()
    found = [
        (group, it)
        for group, it in held
        if wanted in f"{it.kind} {it.name} {it.who} {it.note} {group or ''}".casefold()
    ]
    shown_locks = [holder_as_dict(*it) for it in found[:_SHOWN_MAX]]
    return json_answer(200, {"locks": shown_locks, "found": len(found), "held": len(held), "more": more})


async def answer_groups(node: Calls[Any], query: Mapping[str, str]) -> Answer:
    """Return up to `_SHOWN_MAX` groups with `search` in the name, as this node knows them, and how many match."""
    if not isinstance(node, Node):
        return text_answer(409, IS_CLIENT_MESSAGE)
    order = cast("GroupOrder", query.get("order", "name"))
    try:
        groups, found = await node._on_own_loop(
            lambda: node._groups.list_groups(query.get("kind") or None, query.get("search", ""), order, _SHOWN_MAX)
        )
    except ConfigError as error:
        return text_answer(400, str(error))
    listed = [{**dataclasses.asdict(it), "size_bytes": it.size_bytes} for it in groups]
    return json_answer(200, {"groups": listed, "found": found})


async def answer_metrics(
    node: Calls[Any], accept: str, relayed: Answer | None = None, *, omits_names: bool = False
) -> Answer:
    """Return the metrics in a format that the scraper accepts, or an error that says what to install.

    `relayed` has those of the node, if another worker runs it.
    """
    try:
        from ..prometheus import RaftCollector  # first, because its ImportError says what to install
    except ImportError as error:
        return text_answer(501, str(error))
    from prometheus_client.exposition import choose_encoder
    from prometheus_client.parser import text_string_to_metric_families

    if isinstance(running := node._node_or_self(), Node):
        with contextlib.suppress(RaftError, TimeoutError):  # the other figures say why
            async with asyncio.timeout(_INVENTORY_S):
                await running._on_own_loop(running._inventory.take)
    families = {family.name: family for family in RaftCollector(node).collect()}
    if relayed is not None and relayed.status == 200 and isinstance(relayed.body, bytes):
        for family in text_string_to_metric_families(relayed.body.decode()):
            if family.name in families:
                families[family.name].samples += family.samples
    if omits_names:
        for family in families.values():
            family.samples = [sample for sample in family.samples if _is_public(sample.labels)]
    registry: Any = types.SimpleNamespace(collect=families.values)
    encode, content_type = choose_encoder(accept)
    return Answer(200, encode(registry), {"Content-Type": content_type, "Cache-Control": "no-store"})


def _is_public(labels: Mapping[str, str]) -> bool:
    return all(label in _PUBLIC_LABELS or not value for label, value in labels.items())
