"""Stored types: converts values between builds. The encoding itself is in `aioraft._binding._codec`.

`_stored_shapes` writes the shape of a type into the log. `_keys` has the keys of a `Map` or `Set`, as replicas see
them, and `_weights` the memory of models. When types change, `_conversion` refuses the values or runs their
`_migrations`. `_losses` says what another build cannot hold, by its `_traits`. `_derived` updates the fields that a
hook computes, if `_determinism` accepts the hook. For operators, `_json` converts values, and `_masking` hides their
secrets. `_round_trip` says how a value would come back changed.

Ready-made objects store each value with the shape that wrote it: begin with `_lineage`. `_descent` identifies fields
through the shapes, `_translation` shows a value in another one, `_migrating` adds a reader's functions, and `_merging`
keeps what a writer does not know. `_defaults` finds the fields that need `aioraft.added`. They share `_pairing` with
`_conversion`. `_stored_fields` shows a migration what today's types lack, and `_results` keeps the shapes of results
for the same translation.
"""
