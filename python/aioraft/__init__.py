"""Makes an asyncio application its own Raft cluster, with `Node` and `StateMachine`.

| where | what |
|---|---|
| `aioraft` | the node, the state machine, the errors; `connect`, for processes that are not nodes |
| `aioraft.objects` | counters, dictionaries, sets and queues that all nodes share, and the base class for your own |
| `aioraft.coordination` | locks, elections and timers, as `Node` returns them |
| `aioraft.testing` | a cluster of real nodes in one process, a simulated one, and their pytest fixtures |
| `aioraft.aiohttp`, `aioraft.asgi` | a node that starts and closes with a web application |
| `aioraft.flask`, `aioraft.django` | errors of aioraft as HTTP responses |
| `aioraft.sync` | blocking nodes and clients, for programs without an event loop |
| `aioraft.prometheus` | the metrics of nodes and clients, for Prometheus |
| `aioraft.raw` | raft-rs alone, for programs with their own loop, storage and network |
| `aioraft._cli` | the command `aioraft`, also `python -m aioraft` |
| `aioraft._web`, `aioraft._patroni` | the dashboard and other HTTP pages; a store for Patroni (PostgreSQL failover) |

Start reading at `_node`. `Node` passes most of its work to the core: the class `Core` of the extension module `_core`.

| module | what |
|---|---|
| `_node`, `_client`, `_groups` | `Node`; `Client`; groups, which are further logs on the same nodes |
| `_workers` | `Node.from_env`: one node for all processes of an application on a machine |
| `_settings` | the environment variables of `Node.from_env` and `aioraft serve` |
| `_session` | how a client, or a process without a copy of a group, uses a node that has one |
| `_calls`, `_changes` | the methods that `Node`, `Client` and `Group` share; those of `Node` that change the members |
| `_config`, `_start` | settings, and checks of arguments; how a node binds its address and gets its id |
| `_one_cluster` | how nodes with the same seeds avoid a second cluster |
| `_policy`, `_forgotten`, `_rejoining` | `voters=`; how a removed node joins anew at its start, and while it runs |
| `_entries`, `_leadership`, `_status`, `_metrics` | turn the core's futures and raw data into the results of methods |
| `_memory` | the process's memory limit; admits commands by the memory of the voters |
| `_field_docs` | shows the docstrings of fields in `help` |
| `_fences` | checks `holding=`, and turns it into the fence of a command |
| `_loops`, `_supervisor`, `_databases` | background loops; how they run a handler; Django's connections around it |
| `_key_lifetime`, `_doubt` | how long a client's idempotency keys last; repeats a comparison after a migration |
| `_pacing` | keeps calls from blocking the event loop; cancels the body of an `async with` |
| `_state_machine` | the base class of an application's state |
| `_comparison`, `_replay` | compare its copies on different nodes; check that a replay gives the same state |
| `_compared_machine` | a state machine without replicated objects, as the core sees it |
| `_snapshots`, `_outcomes` | called by the core: take and restore snapshots; encode results for clients |
| `_errors`, `_admin`, `_moved` | the public exceptions; those of operators' requests, and of a copy that has moved |

Importing this package loads only the extension module and `_importing`, which loads `_public` when the first public
name is used. `_public` has all public names.
"""

import sys as _sys

from . import _core as _core  # raises ImportError if it is missing or does not support this Python
from ._former.modules import MovedModules as _MovedModules
from ._importing import lazy_exports as _lazy_exports

__version__ = "0.1.0"

_sys.meta_path.append(_MovedModules())

TYPE_CHECKING = False  # type checkers treat it as True, and `typing` need not be imported for it
if TYPE_CHECKING:
    from ._public import *  # noqa: F403
    from ._public import __all__ as __all__
else:  # hidden from type checkers, which accept any name in a module that has `__getattr__`
    __getattr__, __dir__ = _lazy_exports(__name__, "._public")
