"""Test utilities: `Cluster`, real nodes in one process; `Simulation`, a state machine in a simulated cluster; and
`World`, a whole application on simulated machines.

The pytest fixtures `raft_cluster`, `raft_simulation` and `raft_world` create them: see `aioraft.testing.plugin`.

| private module | job |
|---|---|
| `_cluster` | defines `Cluster` |
| `_divergence_check` | compares the replicas of a `Cluster` when it closes |
| `_cluster_checks` | looks for further bugs once a `Cluster` has closed |
| `_experiments` | defines equal states, and checks restores, for all fixtures |
| `_findings` | describes proven bugs, likely ones and skipped checks |
| `_summary` | lists the latter two in pytest's summary |
| `_time` | advances cluster time |
| `_time_listeners` | waits for the timers and queue consumers that this makes due |
| `_state_factory` | creates the state machine of each node |
| `_simulation` | defines `Simulation` |
| `_program` | gives the simulator its commands and replicas |
| `_simulation_findings` | collects a simulation's findings, and runs the checks that wait for the teardown |
| `_second_process` | replays a simulation's logs with other string hashes |
| `_replicas` | checks that simulated replicas agree |
| `_durable_replicas` | restarts simulated replicas from their files |
| `_simulated_folders` | simulates what a crash leaves of those files |
| `_replayer` | applies a simulated log to a further state machine |
| `_query_check` | checks that queries change nothing |
| `_undeclared_errors` | reports the exceptions that no `raises=` declares |
| `_host_reads` | intercepts what `apply` reads from its host |
| `_host_variation` | replays a log as on another host |
| `_patches` | notices that a test's mocks have ended before the teardown |
| `_offline` | keeps the teardown's checks off the network |
| `_application_code` | finds the application's lines in a stack |
| `_state_text` | shows where the bytes of two states differ |
| `_clocks` | gives each simulated node its own clock |
| `_set_order` | reorders sets, as they would differ between hosts |
| `_builtin_patches` | redirects functions such as `time.time` and `datetime.now` |
| `_world` | defines `World` |
"""

TYPE_CHECKING = False  # type checkers treat it as True
if TYPE_CHECKING:
    from ._cluster import TEST_CONFIG, Cluster
    from ._simulation import Simulation, SimulationError, SimulationReport
    from ._time import advance, advance_sync
    from ._world import Machine, Process, WebClient, WebResponse, World, WorldReport

    __all__ = [
        "TEST_CONFIG",
        "Cluster",
        "Machine",
        "Process",
        "Simulation",
        "SimulationError",
        "SimulationReport",
        "WebClient",
        "WebResponse",
        "World",
        "WorldReport",
        "advance",
        "advance_sync",
    ]
else:  # import lazily: pytest imports `plugin` in every test run, and that must not load the code of a node
    from .._importing import lazy_exports as _lazy_exports

    __getattr__, __dir__ = _lazy_exports(__name__, "._cluster", "._simulation", "._time", "._world")
