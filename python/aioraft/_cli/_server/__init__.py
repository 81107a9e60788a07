"""`aioraft serve`: a ready-to-use node with an HTTP API.

| module | job |
|---|---|
| `_serve` | defines the command and its arguments |
| `_settings` | reads the settings from a file and the environment |
| `_short_variables` | keeps short variables from taking a node away from its existing directory |
| `_node` | runs the node and the HTTP server; imported only for that |
| `_app` | builds the web application, with its access checks and error responses |
| `_requests` | reads parameters and bodies |
| `_long_json` | sends long results in pieces |
| `_key_value_routes` | the routes below /keys |
| `_objects` | the routes below /objects |
| `_transaction` | the route /transaction |
| `_openapi` | describes the routes in /openapi.json |
"""
