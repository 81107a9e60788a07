"""The objects of a log, and the shapes of their values.

| module | what |
|---|---|
| `_catalog`, `_held` | the ready-made objects that every replica holds as bytes; one of them |
| `_lookup` | finds the method that an entry or a call names |
| `_fields` | the initial fields of objects |
| `_own_classes`, `_uses` | give an object to a subclass, unless that takes away what is in use |
| `_trials`, `_accepted` | try a new type on the stored values; the defaults that have run |
"""
