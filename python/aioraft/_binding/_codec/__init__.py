"""Encodes values by their declared types, as MessagePack. Start reading at `_values`.

The binding needs this for the results and exceptions that a node sends to a client, and for `result=`.

| module | what it does |
|---|---|
| `_values` | returns the functions that encode and decode a type |
| `_type_hints` | reads annotations, and the fields of dataclasses, models and other records |
| `_schemas` | describes the structure of a type |
| `_lowering` | converts values into ones that msgspec can encode |
| `_validation` | checks the arguments of a call while it lowers them |
| `_subclasses` | finds instances of subclasses, and what they would lose as the declared class |
| `_untyped` | refuses values that would change where no type is declared |
| `_composite_decoding` | decodes the types that msgspec cannot, part by part |
| `_model_decoding` | decodes most of those types faster, in one pass of msgspec |
| `_record_construction` | creates record instances from their decoded fields |
| `_scalars` | stores classes such as paths and IP addresses as one string, number or `bytes` |
| `_utc_offsets` | stores datetimes with their offset from UTC |
"""
