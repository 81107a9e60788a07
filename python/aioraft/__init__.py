"""Makes an asyncio application its own Raft cluster, with `Node` and `StateMachine`.

| where | what |
|---|---|
| `aioraft` | the node, the state machine, the errors; `connect`, for processes that are not nodes |
| `aioraft.objects` | counters, dictionaries, sets and queues that all nodes share, and the base class for your own |
| `aioraft.coordination` | locks, elections and timers, as `Node` returns them |
| `aioraft.testing` | a cluster of real nodes in one process, a simulated one, and their pytest fixtures |
| `aioraft.aiohttp`, `aioraft.asgi` | a node that starts and closes with a web application |
| `aioraft.aiohttp_session`, `aioraft.limits`, `aioraft.socketio` | back ends for these libraries |
| `aioraft.flask`, `aioraft.django` | errors of aioraft as HTTP responses |
| `aioraft.sync` | blocking nodes and clients, for programs without an event loop |
| `aioraft.prometheus` | the metrics of nodes and clients, for Prometheus |
| `aioraft.opentelemetry` | spans of calls, transactions and handlers |
| `aioraft.raw` | raft-rs alone, for programs with their own loop, storage and network |
| `aioraft._cli` | the command `aioraft`, also `python -m aioraft` |
| `aioraft._web`, `aioraft._patroni` | the dashboard and other HTTP pages; a store for Patroni (PostgreSQL failover) |

Start reading at `_cluster/_node` and `_log/_log`. `Node` passes most of its work to the core: the class `Core` of the
extension module `_core`. A folder imports only those below it, and its `__init__.py` lists its modules.

| folder or module | what |
|---|---|
| `_cluster` | nodes, clients, groups and workers: how they start, find their members, and close |
| `_replica`, `_session` | the two routes to a log: this node's copy, and a session on a node that has one |
| `_transactions` | the caller's side of transactions |
| `objects`, `coordination` | what users declare and hold |
| `_log` | `Log`, through which all of these propose, query, wait and claim |
| `_background`, `_memory` | loops that run handlers; the memory of the process and of the voters |
| `_wire` | what passes between Python and the core, and between Python peers |
| `_former`, `_codec` | what only former releases need; the encoding of values |
| `_runtime`, `_system` | clocks, randomness, threads and the event loop; what differs between systems |
| `_config`, `_state_machine`, `_errors` | settings; the base class of an application's state; the public exceptions |
| `_field_docs`, `_usage` | the docstrings of fields in `help`; warnings at the line of the application |

Importing this package loads only the extension module and `_importing`, which loads `_public` when the first public
name is used. `_public` has all public names.
"""

import sys as _sys

from . import _core as _core  # raises ImportError if it is missing or does not support this Python
from ._importing import lazy_exports as _lazy_exports
from ._moved_modules import MovedModules as _MovedModules

__version__ = "0.1.0"

_sys.meta_path.append(_MovedModules())

TYPE_CHECKING = False  # type checkers treat it as True, and `typing` need not be imported for it
if TYPE_CHECKING:
    from ._public import *  # noqa: F403
    from ._public import __all__ as __all__
else:  # hidden from type checkers, which accept any name in a module that has `__getattr__`
    __getattr__, __dir__ = _lazy_exports(__name__, "._public")
