"""What `Node.from_env` returns: one node for all processes that run an application on a machine.

Every process is a `Worker`, which is a client, even in the process that runs the node. In a *takeover*, another process
starts the node after the previous one has stopped it or died. No call, lock or watch changes its path then: each worker
sees what any client sees when its node restarts. On the node's event loop, a read sends only its barrier through the
socket (`Session.log_here`).

| module | what it does |
|---|---|
| `_worker` | defines `Worker`, the public class |
| `_settings_from_env` | reads the settings from environment variables |
| `_socket` | names the socket through which the workers reach the node |
| `_declared_state` | collects the objects, state machine and groups of all `from_env` calls in a process |
| `_data_directory` | creates the data directory, and checks that this process may write to it |
| `_machine_class_guard` | keeps a program out of a default directory that belongs to another state machine class |
| `_lock_file` | provides files whose lock shows that their process is alive |
| `_host_eligibility` | keeps a process that lacks the directory's state machine from running the node |
| `_host_selection` | ranks the workers, to decide which one should run the node |
| `_host_lock` | holds the file lock of the worker that runs the node, and publishes each worker's profile |
| `_host_exit_wakeup` | wakes the waiting workers when that lock is released |
| `_node_supervisor` | starts the node when this process is selected, and retries after failures |
| `_recent_failures` | tells a worker whose call has timed out why the node has stopped |
| `_hosting` | runs the node once, from its start to its close |
| `_retryable_start_errors` | tells temporary startup errors from permanent ones |
| `_persisted_drain_state` | stores what must survive a takeover: a drain, and whether the member has just joined |
| `_roaming` | lists the members to which a worker may fail over while its node is unavailable |
| `_admission_record` | records that the cluster has admitted this node, which failover requires |
| `_forwarded_calls` | forwards a worker's calls of methods that only a `Node` has |
| `_orphaned_sessions` | frees the locks of killed workers |
"""

from ._declared_state import Declaration
from ._settings_from_env import Defaults
from ._worker import Worker

__all__ = ["Declaration", "Defaults", "Worker"]
