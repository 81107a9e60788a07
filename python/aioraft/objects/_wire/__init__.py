"""What objects write into the log, and what their clients ask a host.

| module | what |
|---|---|
| `_headers`, `_type_ids`, `_feature_levels` | how an entry names its command, and its caller's types; which release knows it |
| `_announcements`, `_transactions` | the entries in which nodes describe their builds; those of transactions |
| `_registry`, `_expiry`, `_ranges` | the entries of the registry; dates as a `ttl`; the ranges that reads cover |
| `_queries`, `_pages` | what a client asks about objects; their rows, as operators see them |
"""
