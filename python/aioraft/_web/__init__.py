"""The admin application of a node, for any web framework: `aioraft.aiohttp` and `aioraft.asgi` adapt it.

`_admin` checks whether a client may have an answer, and builds it from the node's state and the dashboard's files in
`page/`. It also has the answers to errors that an application does not handle. `_leaving` ends a node behind a web
server in the right order.
"""
