"""Encodes values by their declared types, as MessagePack. Begin with `_values`.

The binding needs this for the results and exceptions that a node sends to a client, and for `result=`.

| module | what |
|---|---|
| `_values` | the functions that encode and decode a type |
| `_hints`, `_shapes` | read annotations; describe the types in them |
| `_lowering`, `_validation` | prepare values that msgspec cannot encode; check arguments |
| `_mirrors`, `_composite`, `_records` | decode what msgspec cannot, and make the instances |
| `_scalars`, `_offsets` | single types, such as paths; times with an offset from UTC |
"""
