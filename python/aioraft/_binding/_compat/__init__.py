"""Translates to and from the formats of earlier releases, so that other modules need to know only the current ones.

| module | what it does |
|---|---|
| `previous_release` | has what only nodes and clients of the previous release need |
| `wire_errors` | keeps the module names under which exceptions are sent and stored |
| `replay_record_format` | keeps the stored check of a replay readable after a rollback to an earlier release |
"""
