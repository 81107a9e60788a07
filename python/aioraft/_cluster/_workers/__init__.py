"""What `Node.from_env` returns: one node for all processes that run an application on a machine.

Every process is a `Worker`, which is a client, also in the process that runs the node. So no call, lock or watch ever
changes its path, and a takeover is to each of them what the restart of a node is to any client. `_keeper` decides which
process runs the node. `_environment` reads the settings.
"""

from ._worker import Worker

__all__ = ["Worker"]
