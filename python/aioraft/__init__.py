"""Makes an asyncio application its own Raft cluster, with `Node` and `StateMachine`.

| where | what |
|---|---|
| `aioraft` | the node, the state machine, the errors; `connect`, for processes that are not nodes |
| `aioraft.objects` | counters, dictionaries, sets and queues that all nodes share, and the base class for your own |
| `aioraft.coordination` | locks, elections and timers, as `Node` returns them |
| `aioraft.testing` | a cluster of real nodes in one process, a simulated one, and their pytest fixtures |
| `aioraft.aiohttp`, `aioraft.asgi` | a node that starts and closes with a web application |
| `aioraft.sync` | the same calls for programs without an event loop |
| `aioraft._cli` | the command `aioraft`, also `python -m aioraft` |
| `aioraft._web`, `aioraft._patroni` | the dashboard and other HTTP pages; Patroni's store |

Start reading at `_node`: `Node` checks its arguments with `_config`, binds its address and gets its id with `_start`,
and passes everything else to the core, which is the class `Core` of the extension module `_core`. `_calls` has the
methods that `Node` shares with `Client`. `_entries`, `_leadership`, `_changes`, `_status` and `_metrics` turn the
core's futures and figures into the results of these methods, and `_pacing` keeps them from blocking the event loop. The
core calls `_state_machine`, which also compares the state with that of other nodes, `_snapshots`, and `_outcomes`,
which encodes results for clients.

From the first release on, a public class must stay in its module, because pickles name the module.

Importing this package loads only the extension module. `_public` has all public names, and is loaded when the first of
them is used.
"""

from . import _core as _core  # raises ImportError if it is missing or does not support this Python
from ._importing import lazily as _lazily

__version__ = "0.1.0"

TYPE_CHECKING = False  # type checkers treat it as True, and `typing` need not be imported for it
if TYPE_CHECKING:
    from ._public import *  # noqa: F403
    from ._public import __all__ as __all__
else:  # hidden from type checkers, which would accept any name after `__getattr__`
    __getattr__, __dir__ = _lazily(__name__, "._public")
