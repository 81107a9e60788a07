"""What objects write into the log, and what their clients ask a host.

| module | what |
|---|---|
| `_headers`, `_levels` | how an entry names its command; which release knows that |
| `_notes`, `_transactions` | the entries in which nodes describe their builds; those of transactions |
| `_catalog`, `_expiry`, `_ranges` | the entries of the catalog; dates as a `ttl`; the ranges that reads cover |
| `_questions`, `_pages` | what a client asks about objects; their rows, as operators see them |
"""
