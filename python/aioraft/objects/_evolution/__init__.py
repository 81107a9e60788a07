"""Changing types: how builds of an application with different types share the same objects.

docs/contributing/changing-types.md explains the words, the states of an object, and one rollout. Read it first.

| folder or module | what |
|---|---|
| `_rollout` | what a running node or client announces, proposes, waits for and refuses while builds differ |
| `_handover` | moves an object between the registry and a class of the application |
| `_announcements` | what the members have announced about their builds |
| `_registry` | the ready-made objects, whose values every replica stores as bytes, each with its writer's shape |
| `_custom_classes` | the application's own classes, whose state every replica decodes |
| `_convert` | reads and merges single values that were written with another shape |
| `_describe` | the shape of a type as data, and which fields of two shapes are the same |

A folder imports only those below it. The last two know nothing of objects or nodes, so any module of this layer may
import them.
"""
