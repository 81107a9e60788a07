"""Measures the memory of this process, and exchanges that with the other voters.

See rule B1 in docs/contributing/invariants.md.

| module | what it does |
|---|---|
| `_system_limits` | reads the operating system's memory limits, and the usage that counts against them |
| `_process_usage` | computes how much of the tightest limit is left for the state, for temporary use, and for reads |
| `_budget` | exchanges these figures with the peers, and admits only commands that fit on every voter |

Every node reports its memory. Only the objects layer has commands that ask the `Budget` for some.
"""

from ._budget import ROW_BYTES, Budget, Need, Size
from ._process_usage import (
    UNCHECKED_BYTES,
    catch_up_entries,
    check_read,
    check_spare,
    fit_to_memory,
    is_half_used,
    retention_memory_bytes,
)

__all__ = [
    "ROW_BYTES",
    "UNCHECKED_BYTES",
    "Budget",
    "Need",
    "Size",
    "catch_up_entries",
    "check_read",
    "check_spare",
    "fit_to_memory",
    "is_half_used",
    "retention_memory_bytes",
]
