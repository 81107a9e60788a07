"""The formats of what objects write into the log, and of the requests that their clients send to a host.

| module | job |
|---|---|
| `_headers` | encodes the header by which an entry names its command |
| `_type_ids` | encodes how a call names its caller's types |
| `_feature_levels` | marks the commands that need a later release, or an open gate |
| `_announcements` | defines the entry in which a node describes its build |
| `_transactions` | defines the requests, entries and answers of transactions |
| `_registry` | defines the entries that change the registry |
| `_expiry` | checks and encodes durations, and a `ttl`, which may be a date |
| `_key_ranges` | encodes the ranges of keys that transactions read |
| `_queries` | defines the requests of clients about objects |
| `_row_pages` | defines the rows of an object as operators see them |
"""
