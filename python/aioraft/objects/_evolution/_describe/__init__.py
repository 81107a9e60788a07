"""Describes a type as data, so that a build can reason about the types of another one without having its code.

The description is a `Schema`, which the binding derives from a type's annotations.

| module | what |
|---|---|
| `_migrations` | what a program declares: migrations, and renamed, added and removed fields |
| `_traits` | adds those declarations, the defaults and the constraints to a shape |
| `_encoding` | writes a shape as bytes, reads it again, and computes its digests |
| `_pairing` | which part of one shape takes the values of a part of another |
| `_field_identity` | which fields are the same, through renames and removals |
| `_losses` | which parts of a value a build could not hold |
| `_keys` | the keys of a `Map` or `Set`, as a replica sees them |
| `_error_hints` | the sentences that say what has changed, and what to do |
"""
