"""The blocking (synchronous) API of `aioraft`, for programs without an event loop.

```python
import aioraft.sync

cluster = aioraft.sync.connect(["10.0.0.1:7400", "10.0.0.2:7400"])
prices = cluster.object(aioraft.sync.Dict[float], "prices")
prices.put("bolt", 0.25)
```

docs/reference/workers.md#synchronous-api explains which programs this is for, and how it behaves.

Calls have these deadlines. If a call takes `timeout`, None removes its deadline.

- `connect`, `lock`, `semaphore`, `present`, `ready`, `wait_for_leader`, `snapshot`, `wait_until`, `Queue.get`,
  `Queue.result` and `Queue.wait_for_room` wait 10 seconds at most. Their asynchronous forms have no deadline.
- Other calls have the deadlines in `Config`: 10 seconds for proposals and reads.
- The first call also connects. Connecting has the `connect` deadline, not the call's deadline.
- Entering an `election`, its `leader()` and `resign()`, iterations, `wait_stopped()`, and the start of a node with
  `name=` have no deadline. Ctrl-C, or `close()` from another thread, interrupts them.

`_names` has the classes. `_wrapping` makes their blocking methods from asynchronous ones, which run in an event loop on
a dedicated thread.
"""

from ..objects._classes._blocking import Blocking
from ._handlers import transactional
from ._names import (
    Attendance,
    Calls,
    Client,
    ClientGroups,
    Commits,
    Counter,
    Dict,
    Election,
    Group,
    Groups,
    Leading,
    List,
    Lock,
    Map,
    Node,
    Presence,
    Queue,
    Set,
    Term,
    Tick,
    Timer,
    Topic,
    Worker,
    connect,
)
from ._query_watch import wait_until, watch_query
from ._readiness import why_not_ready
from ._transaction import Transaction
from ._wrapping import Steps

__all__ = [
    "Attendance",
    "Blocking",
    "Calls",
    "Client",
    "ClientGroups",
    "Commits",
    "Counter",
    "Dict",
    "Election",
    "Group",
    "Groups",
    "Leading",
    "List",
    "Lock",
    "Map",
    "Node",
    "Presence",
    "Queue",
    "Set",
    "Steps",
    "Term",
    "Tick",
    "Timer",
    "Topic",
    "Transaction",
    "Worker",
    "connect",
    "transactional",
    "wait_until",
    "watch_query",
    "why_not_ready",
]
