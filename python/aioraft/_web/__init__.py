"""The admin application of a node, for any web framework: `aioraft.aiohttp` and `aioraft.asgi` adapt it.

`_admin` checks whether an HTTP request is allowed, and builds the response from the node's state and the dashboard's
files in `page/`. It also makes the HTTP responses for errors that the application's handlers do not catch. `_shutdown`
shuts down a web server and its node in the right order.
"""
