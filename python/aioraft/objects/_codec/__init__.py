"""What the objects need to know about values, beyond their encoding, which is in `aioraft._binding._codec`.

| module | purpose |
|---|---|
| `_derived_fields` | updates the fields that a hook, such as `__post_init__`, computes |
| `_determinism` | declares that a hook gives the same result on every replica, or proves that for a simple one |
| `_hook_inputs` | proves it for a hook whose constants are in containers, closures or objects |
| `_round_trip` | finds how a value would differ after it is encoded and decoded |
| `_data_digests` | digests the data of a request, to tell its retry from another request |
| `_immutable` | checks whether readers may share a value |
| `_memory_overhead` | estimates the extra memory that models take |
| `_json` | converts values to and from JSON |
| `_masking` | hides secrets in values that are shown to operators |
"""
