"""What `Node.from_env` returns: one node for all processes that run an application on a machine.

Every process is a `Worker`, which is a client, also in the process that runs the node. So no call, lock or watch ever
changes its path, and a takeover is to each of them what the restart of a node is to any client. On the node's loop,
a read sends only its barrier through the socket (`Session.log_here`).

| module | what |
|---|---|
| `_worker` | `Worker` |
| `_environment`, `_socket` | the settings; where the workers reach the node |
| `_declaration` | what the calls of `from_env` in a process give the node |
| `_data_directory`, `_lock_file` | which processes may run the node at all; files that show that their process lives |
| `_host_eligibility` | keeps a process without the directory's state machine a client |
| `_admission_record` | the record without which the workers use no other member |
| `_host_selection`, `_host_lock` | the rule that says which of them runs it; how they agree on that through files |
| `_takeover_signal` | wakes the others when that one leaves |
| `_node_supervisor`, `_hosting` | waits for the turn of this process, and tries again after failures; one run of the node |
| `_startup_errors` | which failures of a start may pass |
| `_shared_lifetime` | what outlasts takeovers: a drain, and that the member is new |
| `_roaming` | which other members a worker may use while its node cannot serve |
| `_forwarded_calls`, `_orphaned_sessions` | a worker's calls of `Node`'s own methods; frees the locks of killed workers |
"""

from ._declaration import Declaration
from ._environment import Defaults
from ._worker import Worker

__all__ = ["Declaration", "Defaults", "Worker"]
