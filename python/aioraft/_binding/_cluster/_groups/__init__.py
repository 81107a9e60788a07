"""Groups: many Raft logs on the nodes of one cluster, each with its own leader, state and locks.

| module | what it does |
|---|---|
| `_group` | defines `Group`, the public class |
| `_of_node` | opens a node's groups by name, and starts and stops their replicas |
| `_of_client` | opens a client's groups by name |
| `_group_table` | has what nodes and clients share when they create and remove groups |
| `_state_factory` | makes and checks the initial state of each group |
| `_remote_group` | uses a group through a session on a node that has a replica |
| `_handle` | keeps a node's `Group` usable while its replica moves here or away |
| `_arrival` | makes a node's readiness wait for its group replicas, and a replacement's for its vote |
| `_build_readiness` | keeps a node from being ready while a group rejects its new build |
"""

from ._group import Group
from ._of_client import ClientGroups
from ._of_node import Groups, NodeGroups
from ._remote_group import RemoteGroup, close_all

__all__ = ["ClientGroups", "Group", "Groups", "NodeGroups", "RemoteGroup", "close_all"]
