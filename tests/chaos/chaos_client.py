"""A client process of `chaos.py`, whose tasks keep calling the cluster. It uses the protocol of `counting_node.py`."""

from __future__ import annotations

import asyncio
from typing import Any

import aioraft
from tests.chaos import bank_bugs
from tests.chaos.callers import Callers, set_ip_and_clock_drift
from tests.support.programs.counting_node import configured, given, read_questions

SESSION_TTL_S = 5.0
"""The shortest allowed, so that the session can expire while the client is cut off."""


async def main(*, members: dict[int, str], incarnation: str, seed: str, **settings: Any) -> None:
    """Connect to these members, and run the callers."""
    questions = await read_questions()
    async with aioraft.connect(members.values(), session_ttl=SESSION_TTL_S, config=configured(**settings)) as client:
        await Callers(client, incarnation, seed).serve(questions)


if __name__ == "__main__":
    settings = given()
    bank_bugs.enable()
    set_ip_and_clock_drift(settings.pop("number"), settings["seed"])
    del settings["data_dir"]  # a client stores nothing
    asyncio.run(main(**settings))
