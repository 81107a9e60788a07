"""Many Raft logs on the nodes of one cluster, each with its own leader, state and locks. A node's replica of a group is
called its copy.

| module | what |
|---|---|
| `_group` | `Group`, the public class |
| `_state_factory` | makes and checks the state of each group |
| `_remote_group` | a group through a session on a node that has a copy |
| `_handle` | what a node's application holds: its log changes between a copy and a session |
| `_arrival` | the copies that a node's readiness includes |
| `_of_node`, `_of_client` | the groups of one kind, by their names |
| `_group_table` | what these two share when they create and remove groups |
"""

from ._group import Group
from ._of_client import ClientGroups
from ._of_node import Groups, NodeGroups
from ._remote_group import RemoteGroup, close_all

__all__ = ["ClientGroups", "Group", "Groups", "NodeGroups", "RemoteGroup", "close_all"]
