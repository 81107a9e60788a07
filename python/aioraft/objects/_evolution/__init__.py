"""Schema evolution: how builds of an application with different types share the same objects.

docs/contributing/changing-types.md explains the words, the states of an object, and one rollout. Read it first.

| folder or module | job |
|---|---|
| `_rollout` | decides what a running node or client announces, proposes, waits for and refuses while builds differ |
| `_handover` | moves an object between the registry and a custom class |
| `_announcements` | records what the members have announced about their builds |
| `_command_feature_gate` | records whether a log has switched on the commands of format 7 |
| `_registry` | holds the ready-made objects, whose values replicas store as bytes, each with its writer's schema |
| `_custom_classes` | handles the application's replicated classes, whose state every replica decodes |
| `_convert` | reads and merges single values that were written with another schema |
| `_describe` | describes a type as a schema, and finds which fields of two schemas are the same |

A folder imports only those below it. The last two know nothing of objects or nodes, so any module of this layer may
import them.
"""
