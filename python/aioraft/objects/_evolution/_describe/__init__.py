"""Describes a type as data, so that a build can reason about the types of another one without having its code.

The description is a `Schema`, which the binding derives from a type's annotations.

| module | job |
|---|---|
| `_migrations` | records what a program declares: migrations, and renamed, added and removed fields |
| `_type_traits` | adds those declarations, the defaults and the constraints to a schema |
| `_encoding` | writes a schema as bytes, reads it again, and computes its digests |
| `_schema_pairing` | finds which part of one schema takes the values of a part of another |
| `_field_identity` | finds which fields are the same, through renames and removals |
| `_losses` | finds the parts of a value that a build could not hold |
| `_key_types` | checks and compares the key types of a `Map` or `Set` |
| `_error_hints` | builds the messages that say what has changed, and what to do |
"""
