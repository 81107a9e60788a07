"""Reads and merges single values that were written with another shape of their type.

A value of a ready-made object stays as its writer has encoded it, and each reader converts it. Begin with `_history`.

| module | what |
|---|---|
| `_history`, `_schema_prefix` | the shapes that an object's values have had; how a stored value names its own |
| `_translation` | shows a value in another shape, without the application's code |
| `_migrating` | does the same in a reader, which also has the migrations |
| `_merging`, `_unmigrated` | an overwrite keeps the fields that its writer lacks; the values in which it cannot |
| `_stored_values` | what a `Table` of the registry does with its encoded values |
| `_results` | keeps the results of jobs and of idempotency keys together with their shapes |
| `_conversion` | converts the state of an own class once, when a replica restores or applies it |
| `_unknown_fields` | keeps the fields that a build lacks beside the rows of an own class |
| `_migration_runner`, `_migration_call`, `_removed_fields` | run a migration; build its argument; the records in that |
| `_removed_field_errors` | whether a migration has raised because of a removed field's value, or only of its presence |
| `_values` | walks over a value of builtin types along its shape |

`Translation` and `Conversion` look alike. They stay apart, because replays and digests depend on the results of each.
"""
