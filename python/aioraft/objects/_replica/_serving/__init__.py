"""What a replica does for clients and operators.

| module | what |
|---|---|
| `_answers`, `_admission` | answer questions; refuse what a voter could not apply |
| `_client_waits`, `_results` | stand in for waiting clients; keep watched queries current |
| `_orders`, `_browsing`, `_imported` | switch and drop objects; show their rows; convert those of an export |
"""
