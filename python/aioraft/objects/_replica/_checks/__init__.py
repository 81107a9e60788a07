"""What the binding's comparison of copies gets from the objects, and their own check.

| module | what |
|---|---|
| `_digests` | of the objects' state |
| `_defects` | logs what our commands must not raise |
"""
