"""Test utilities: `Cluster`, real nodes in one process; `Simulation`, a state machine in a simulated cluster; and
`World`, a whole application on simulated machines.

The pytest fixtures `raft_cluster`, `raft_simulation` and `raft_world` create them: see `aioraft.testing.plugin`.

Internally, `_cluster`, `_simulation` and `_world` define these classes. `_replicas` checks that simulated replicas
agree, using `_state_text`. `_clocks` and `_set_order` let them differ as on several machines, and `_snapshot_round_trip` checks their
snapshots. `_durable_replicas` restart from their `_folders`. `_digests` compares the replicas of a `Cluster` when it
closes. `_state_factory` creates the state of each node. `_time` advances time, and waits for timers and consumers through
`_time_listeners`. `_builtin_patches` redirects functions such as `time.time` and `datetime.now`.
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
