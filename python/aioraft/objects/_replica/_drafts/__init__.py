"""Objects as they were, or as they would be after some steps.

| module | what |
|---|---|
| `_draft`, `_undo_log` | try steps; show earlier states |
| `_overlay` | lays changes over rows |
"""
