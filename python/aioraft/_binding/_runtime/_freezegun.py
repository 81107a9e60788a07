"""Finds the real clocks and `datetime` classes while a test uses freezegun, which replaces them in every module.

A node's threads do not stand still, so its timeouts must not either.
"""

from __future__ import annotations

import asyncio
import datetime
import sys
import time
from types import ModuleType
from typing import Any


def unfrozen(module: ModuleType, name: str) -> Any:
    """Return the real function of `time`, or class of `datetime`. A global variable that held it would be replaced."""
    return getattr(sys.modules.get("freezegun.api"), f"real_{name}", None) or getattr(module, name)


def thawed(value: Any) -> Any:
    """Return the real date or datetime for one of freezegun, and any other value as it is."""
    if value.__class__.__module__ != "freezegun.api":
        return value
    date = unfrozen(datetime, "date")(value.year, value.month, value.day)
    return unfrozen(datetime, "datetime").combine(date, value.timetz()) if hasattr(value, "timetz") else date


def running_loop() -> asyncio.AbstractEventLoop:
    """Return the running loop. Its timers then go on under freezegun, as with `real_asyncio=True`."""
    loop = asyncio.get_running_loop()
    if "freezegun" in sys.modules and type(loop).time is asyncio.BaseEventLoop.time:
        vars(loop).setdefault("time", unfrozen(time, "monotonic"))
    return loop
