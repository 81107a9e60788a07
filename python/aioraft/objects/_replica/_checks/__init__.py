"""Consistency checks of the objects: digests for the binding's comparison of replicas, and the detection of bugs.

| module | job |
|---|---|
| `_digests` | computes the digests of the objects' state |
| `_unexpected_errors` | logs the exceptions that no ready-made command should raise |
"""
