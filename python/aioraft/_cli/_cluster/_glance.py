"""Asks the nodes' applications for their failed jobs, briefly, for `aioraft status`.

It uses a client's core without `Client`, whose import alone takes several times as long as the rest of that command.
"""

from __future__ import annotations

import argparse
import asyncio
import base64
import logging
import pathlib
import re
from typing import Any, Final

from aioraft._codec._values import builtin
from aioraft._config import Config
from aioraft._core import Core, Entry
from aioraft._errors import RaftError
from aioraft._runtime._pacing import ignore_failure
from aioraft._wire._contents import Contents, count_failed_jobs, in_group, merge_rows
from aioraft._wire._entries import OBJECT
from aioraft._wire._outcomes import unwrap_result
from aioraft._wire._questions import ListContents, encode_question

from .._connect import tls_from_arguments

_ANSWER_S: Final = 1.0
"""How long to wait for a node's application, which may hang."""
_PAUSE_S: Final = 0.01
_CLOSE_S: Final = 0.2
_SESSION_TTL_S: Final = 5.0
"""The least that is allowed. The session expires after this time if it could not be closed."""
_SILENCE: Final = logging.NullHandler()


class _AnswerDecoder:
    """Takes the place of the state machine in a client's core."""

    def apply(self, entry: Entry) -> Any:
        return builtin(unwrap_result(entry.data))


def glance_at_failed_jobs(arguments: argparse.Namespace, *, asks_all: bool) -> dict[str, int] | None:
    """Return the number of failed jobs of each queue that has some. None if the node does not tell in time.

    With `asks_all`, the other members are asked too, because the node lacks the copies of some groups.
    """
    if arguments.tls_cert is not None and _is_only_admin(arguments.tls_cert):
        return None
    # Without a handler, Python would print the client's warnings about a node that does not serve it.
    logging.getLogger("aioraft.client").addHandler(_SILENCE)
    answers = asyncio.run(_ask_members(arguments, asks_all=asks_all))
    if not answers:
        return None
    objects = merge_rows([(answer["objects"], set(answer["led"])) for answer in answers], "")
    return {in_group(it["name"], it["group"]): count_failed_jobs(it) for it in objects if count_failed_jobs(it)}


def _is_only_admin(cert_file: str) -> bool:
    """Whether the certificate names no role but admin. A node would refuse it as a client, and log that each time."""
    first = re.search(rb"-----BEGIN CERTIFICATE-----(.*?)-----END", pathlib.Path(cert_file).read_bytes(), re.DOTALL)
    encoded = b"" if first is None else base64.b64decode(first[1])  # DER has the text of each URI as it is
    return set(re.findall(rb"aioraft:role:(admin|client|peer|read-only)", encoded)) == {b"admin"}


async def _ask_members(arguments: argparse.Namespace, *, asks_all: bool) -> list[Contents]:
    first = await _ask_node(arguments, arguments.nodes)
    if first is None:
        return []
    if not asks_all:
        return [first]
    others = [member for member in first["members"] if member["connected"] and member["id"] != first["node"]]
    answers = await asyncio.gather(*(_ask_node(arguments, [member["address"]]) for member in others))
    return [first, *filter(None, answers)]


async def _ask_node(arguments: argparse.Namespace, addresses: list[str]) -> Contents | None:
    core = Core.connect(
        loop=asyncio.get_running_loop(),
        addresses=addresses,
        cluster=arguments.cluster,
        session_ttl=_SESSION_TTL_S,
        config=Config(tls=tls_from_arguments(arguments)),
        state_machine=_AnswerDecoder(),
        keeps_host=True,
    )
    ignore_failure(core.start())  # a stale query need not wait for the session
    try:
        async with asyncio.timeout(min(arguments.timeout, _ANSWER_S)):
            return await _list_contents(core)
    except (RaftError, TimeoutError):  # it hangs, admits no client with this certificate, or its release has no list
        return None
    finally:
        await core.close(_CLOSE_S)


async def _list_contents(core: Core) -> Contents:
    ticket = 0
    while True:
        answer = await core.query(encode_question(ListContents(ticket)), OBJECT, True, None)
        if not isinstance(answer, int):
            contents: Contents = answer
            return contents
        ticket = answer
        await asyncio.sleep(_PAUSE_S)
