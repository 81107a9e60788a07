"""Lets the members count a node as soon as its build can no longer be refused (rule H3).

New types are judged only once a copy has caught up, which may be long after the node has connected (rule E8). A
deployment that counted the node before would go on to the next machine, and lose the majority.
"""

from __future__ import annotations

import asyncio
import weakref
from typing import Final

from ..._core import DriverHandle
from ._groups import NodeGroups

_POLL_S: Final = 0.05


def report_when_accepted(groups: NodeGroups, driver: DriverHandle) -> None:
    """Call this once `driver` has passed the checks of its start. It keeps no node alive that its program has dropped."""
    _check(weakref.ref(groups), weakref.ref(driver))


def _check(groups_reference: weakref.ref[NodeGroups], driver_reference: weakref.ref[DriverHandle]) -> None:
    groups, driver = groups_reference(), driver_reference()
    if groups is None or driver is None or driver.stopped is not None:
        return
    if groups.first.applier.awaits_verdict or any(copy.applier.awaits_verdict for _, copy in groups.copies()):
        asyncio.get_running_loop().call_later(_POLL_S, _check, groups_reference, driver_reference)
    else:
        driver.set_accepted()
