"""Moves objects between the registry and custom classes, in both directions.

| module | job |
|---|---|
| `_to_custom_class` | decodes a registered object's rows for the class that all members now have for it |
| `_operator_switch_and_drop` | registers an object with rows after comparing its replicas, and drops objects |
"""
