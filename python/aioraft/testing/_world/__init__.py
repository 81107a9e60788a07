"""`World`: runs whole applications, with their real nodes and clients, on simulated machines (src/sim/hosted/mod.rs).

Here a *machine* is a simulated host. A *run* is one call of `World.run` or `World.play`, with one random seed.

| module | job |
|---|---|
| `_world` | `World`: sets up a run, executes it, and reports the result |
| `_machines` | `Machine` and `Process`: how they start, fail and exit |
| `_faults` | injects faults at random times, and deploys builds |
| `_api_call_tracing` | intercepts the application's calls, to trace them and to inject faults |
| `_call_faults` | injects faults just before or after a write of the application |
| `_call_sites` | finds where in the application's code a call is made |
| `_deployment_readiness` | checks that each deployed build starts |
| `_sql_migrations` | tracks whether a build's SQL migrations have run |
| `_rollback_guard` | tracks which builds a version upgrade has ruled out |
| `_snapshot_exchange` | checks that builds restore each other's snapshots |
| `_templates` | makes scratch instances of a state machine for that check |
| `_verdict` | checks that the cluster recovers after the last fault |
| `_scheduler` | advances virtual time, gives each event loop its turns, and records the trace of events |
| `_loop` | the event loop of a simulated process |
| `_os_patches` | gives a process simulated clocks and randomness, and forbids sockets and threads |
| `_application` | imports a web application in a process, and serves it |
| `_module_isolation` | gives each process its own copy of the application's modules |
| `_servers` | aiohttp and ASGI servers without sockets |
| `_web_client` | `WebClient`: sends requests to those servers |
| `_http_workload` | sends requests throughout a run, and checks the responses |
"""

from ._machines import Machine, Process
from ._servers import WebResponse
from ._web_client import WebClient
from ._world import World, WorldReport

__all__ = ["Machine", "Process", "WebClient", "WebResponse", "World", "WorldReport"]
