"""The *registry*: the ready-made objects of a log, which every replica holds, whether its build declares them or not.

A replica stores their values as bytes, and never decodes them with the application's classes. So what an entry does to
them depends on the log alone, and builds with different types can run side by side (rule E6).

| module | job |
|---|---|
| `_object_states` | defines the states of an object, and the transitions between them |
| `_registry` | holds the replicated state of the registry, and applies its entries |
| `_registered_object` | holds one object, with its schema history |
| `_declarations` | derives what this build declares about a ready-made object |
| `_schema_ancestry` | finds the schemas from which a new one descends |
| `_lookup` | finds the method that an entry or a call names, for the caller's types |
| `_schema_adapters` | runs a method for the callers with one schema |
| `_legacy_clients` | runs a method for the clients that name no schema |
| `_subclass_queries` | runs the queries that a subclass adds, on decoded values |
| `_accepted_defaults` | records the defaults with which each schema has run |
| `_queue_limits` | finds and applies the edits of a queue's declared limits |
| `_deregistration_guard` | refuses a new custom class that lacks a feature which the application uses |
| `_skipped_migrations` | finds a new migration of a base class that a subclass would skip |
| `_import_conversion` | converts the values of an exported file |
"""
