"""Reads and merges single values that were written with another schema of their type.

A value of a ready-made object stays as its writer has encoded it, and each reader converts it. Begin with
`_schema_history`.

| module | job |
|---|---|
| `_schema_history` | lists the schemas that an object's values have had |
| `_schema_prefix` | marks a stored value with the schema in which it was written |
| `_translation` | converts a value to another schema, without the application's code |
| `_migration_on_read` | converts a value for a reader, and runs the application's migrations |
| `_merging` | keeps the fields that a writer lacks when it overwrites a value |
| `_unmigrated_fields` | finds the overwrites that cannot keep such a field, because the value predates a migration |
| `_opaque_values` | merges and compares the encoded values in a registered object's `Table` |
| `_stored_results` | stores the results of jobs and of idempotency keys together with their schemas |
| `_conversion` | converts the state and arguments of a custom class, when a replica restores or applies them |
| `_unknown_fields` | keeps the fields that a build lacks beside the rows of a custom class |
| `_migration_function_runner` | runs a migration, and reports its errors without showing a value |
| `_migration_call` | builds the argument of a migration, and passes its result on to the next |
| `_old_fields_in_migrations` | lets a migration find the fields that inner records have lost |
| `_removed_field_errors` | decides whether a migration has failed at a removed field's value, or only at its presence |
| `_value_traversal` | walks over a decoded value along its schema |

`Translation` and `Conversion` look alike. They stay apart, because replays and digests depend on the results of each.

Terms that these modules share: a *record* is a schema with fields, and a *row* is a record that is stored by positions,
as a named tuple is. A *part* is a schema inside another. A *revision* is one numbered schema in an object's history.
"""
