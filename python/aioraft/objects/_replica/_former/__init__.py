"""What only former releases need of a replica. The rest is in `aioraft.objects._former`.

| module | what |
|---|---|
| `callers` | serves their clients, which name no shape |
| `unswitched` | the ready-made objects that they have left outside of the catalog |
"""
