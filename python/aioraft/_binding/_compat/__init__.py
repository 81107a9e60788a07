"""Translates to and from the formats of earlier releases, so that other modules need to know only the current ones.

| module | what it does |
|---|---|
| `wire_errors` | translates errors as released nodes send them, and as released clients read them |
| `replay_record_format` | keeps the stored check of a replay readable after a rollback to an earlier release |
"""
