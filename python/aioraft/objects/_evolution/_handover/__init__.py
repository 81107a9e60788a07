"""The passage between the registry and own classes, in both directions.

| module | what |
|---|---|
| `_to_custom_class` | decodes a registered object's rows for the class that all members now have for it |
| `_switch` | brings an object with rows into the registry, after the members have compared their copies; drops one |
| `_unswitched` | counts the logs of a node that wait for `aioraft switch` |
"""
