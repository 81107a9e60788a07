"""`World`: whole applications, with their real nodes and clients, on the simulator's machines (src/sim/hosted/mod.rs).

| module | what |
|---|---|
| `_world` | `World`: a run from its start to its report |
| `_machines` | `Machine` and `Process`: how they start, fail and end |
| `_faults` | the faults and deployments that a seed draws |
| `_readiness`, `_sql_migrations` | the check that each deployed build starts, and that its migrations run |
| `_rollbacks` | which builds a version upgrade has ruled out |
| `_snapshot_exchange`, `_templates` | the check that builds restore each other's snapshots, and its scratch instances |
| `_calls`, `_call_sites`, `_call_faults` | the application's calls, where it makes them, and the faults that strike there |
| `_trace` | what a failure tells |
| `_verdict` | what must hold after the last fault |
| `_scheduler`, `_loop` | virtual time, in which each process has an event loop |
| `_application`, `_modules`, `_servers` | a web application: each process imports its own copy, and serves it |
| `_web_client`, `_http_workload` | its requests, and what must hold for their answers |
| `_os_patches` | gives a process its clocks and randomness, and keeps it from sockets and threads |
"""

from ._machines import Machine, Process
from ._servers import WebResponse
from ._web_client import WebClient
from ._world import World, WorldReport

__all__ = ["Machine", "Process", "WebClient", "WebResponse", "World", "WorldReport"]
