"""Measures the memory of this process, and exchanges that with the other voters (rule B1 in docs/internals.md).

| module | what |
|---|---|
| `_system` | the limits that the operating system sets, and what counts against them |
| `_process` | how much of the tightest limit is left: for the state, for a moment, and for reads |
| `_budget` | a node's `Budget`: exchanges these figures with its peers, and admits commands |
| `_dead_letter_counts` | a count for the status, which goes along with the reports of the `Budget` |

Every node reports its memory. Only the objects layer has commands that ask the `Budget` for some.
"""

from ._budget import ROW_BYTES, Budget, Need, Size
from ._process import (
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
