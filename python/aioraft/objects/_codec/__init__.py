"""What the objects need to know about values, beyond their encoding, which is in `aioraft._binding._codec`.

| module | what |
|---|---|
| `_derived_fields`, `_determinism` | updates the fields that a hook computes; whether it gives the same result everywhere |
| `_round_trip` | says how a value would come back changed |
| `_immutable` | whether readers may share a value |
| `_memory_overhead` | the memory that models take |
| `_json`, `_masking` | show values to operators, without their secrets |
"""
