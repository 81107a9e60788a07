"""The *registry*: the ready-made objects of a log, which every replica holds, whether its build declares them or not.

A replica stores their values as bytes, and never decodes them with the application's classes. So what an entry does to
them depends on the log alone, and builds with different types can run side by side (rule E6).

| module | what |
|---|---|
| `_states` | the states of an object, and the transitions between them |
| `_registry`, `_registered_object` | the replicated state and its entries; one object, with the history of its shapes |
| `_declarations` | what this build declares about a ready-made object |
| `_ancestry` | from which shapes a new one descends |
| `_lookup` | finds the method that an entry or a call names, for the caller's types |
| `_adapters`, `_legacy_clients` | run a method for the callers with one shape; for those that name none |
| `_subclass_queries` | runs the queries that a subclass adds, on decoded values |
| `_accepted_defaults`, `_used_features`, `_skipped_migrations` | what earlier builds have run with |
| `_import_conversion` | converts the values of an exported file |
"""
