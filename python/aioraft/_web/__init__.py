"""The admin application of a node, for any web framework: `aioraft.aiohttp` and `aioraft.asgi` adapt it.

| module | job |
|---|---|
| `_admin` | routes a request |
| `_access` | decides who may read what |
| `_token` | the bearer token |
| `_messages` | requests and responses, independent of the framework |
| `_cors` | decides which web pages may read the responses (CORS) |
| `_admin_action_endpoints` | runs the POST requests that need the token |
| `_list_endpoints` | serves the locks, groups and metrics |
| `_object_endpoints` | serves the application's objects, queues and timers |
| `_report` | builds a node's status, and decides whether it is ready |
| `_status_history` | keeps the recent history of a node's status, and streams it |
| `_static_files` | serves the dashboard's files in `page/` |
| `_worker_relay` | passes requests to the worker that runs the node |
| `_dashboard_port` | listens on the dashboard's own loopback port |
| `_minimal_server` | the minimal HTTP server for that port |
| `_error_responses` | turns errors that the application's handlers do not catch into responses |
| `_shutdown` | starts a node with a web server, and shuts both down in the right order |
| `_tasks` | runs the application's `tasks=` |
| `_aiohttp_proxy` | forwards requests to the leader; needs aiohttp |
| `_aiohttp_prepare_handlers` | runs the `on_response_prepare` handlers for the leader's response; needs aiohttp |
"""
