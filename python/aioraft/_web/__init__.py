"""The admin application of a node, for any web framework: `aioraft.aiohttp` and `aioraft.asgi` adapt it.

`_admin` checks whether an HTTP request is allowed (`_origins`), and passes it on: to `_commands`, `_lists`, `_report`,
`_recorder`, or `_files` for the dashboard in `page/`. `_messages` has requests and answers. `_error_responses` makes the
answers for errors that the application's handlers do not catch. `_shutdown` shuts down a web server and its node in the
right order. `_relay` passes requests to the worker that runs the node. `_contents` shows the application's data.
`_tasks` runs its `tasks=`. `_aiohttp_proxy` forwards requests to the leader, and is the only module that needs aiohttp.
"""
