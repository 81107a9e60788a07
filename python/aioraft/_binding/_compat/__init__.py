"""Translates to and from the formats of earlier releases, so that other modules need to know only the current ones.

| module | what it does |
|---|---|
| `errors` | translates errors as released nodes send them, and as released clients read them |
| `checks` | keeps the stored check of a replay readable after a rollback to an earlier release |
"""
