"""`aioraft serve`.

| module | what |
|---|---|
| `_serve`, `_settings` | the command; its settings |
| `_node`, `_object_import` | its process, imported only to run a node; imports an application's objects for it |
| `_app`, `_requests`, `_long_json` | its web application; how that reads requests, and sends long results |
| `_keys`, `_objects`, `_transaction`, `_openapi` | its routes; their description |
"""
