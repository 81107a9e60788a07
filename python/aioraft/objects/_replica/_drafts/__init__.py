"""Objects as they were, or as they would be after some steps.

| module | what |
|---|---|
| `_draft`, `_past` | try steps; show earlier states |
| `_overlay` | lays changes over rows |
"""
