"""Encodes values by their declared types, as MessagePack. Begin with `_values`.

The binding needs this for the results and exceptions that a node sends to a client, and for `result=`.

| module | what |
|---|---|
| `_values` | the functions that encode and decode a type |
| `_type_hints`, `_schemas` | read annotations; describe the types in them |
| `_lowering`, `_validation` | prepare values that msgspec cannot encode; check arguments |
| `_model_decoding`, `_composite_decoding`, `_records` | decode what msgspec cannot, and make the instances |
| `_scalars`, `_utc_offsets` | single types, such as paths; times with an offset from UTC |
"""
