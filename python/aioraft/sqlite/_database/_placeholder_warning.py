"""Python 3.12.0 to 3.12.3 mistake `?1` for a named placeholder, and warn if its value comes in a list.

In a process that turns warnings into errors, such a write would fail on that node alone (rule E25).
"""

from __future__ import annotations

import re
import sys
import warnings
from typing import Final

HAS_PLACEHOLDER_WARNING: Final = (3, 12) <= sys.version_info < (3, 12, 4)

_MESSAGE: Final = r"binding \d+ \('\?\d+'\) is a named parameter"
_MODULE: Final = r"aioraft\.sqlite\."
_FILTER: Final = ("ignore", re.compile(_MESSAGE, re.IGNORECASE), DeprecationWarning, re.compile(_MODULE), 0)
"""The entry that `filterwarnings` makes of these."""


def ignore_placeholder_warning() -> None:
    """Put a filter for that warning first. Call this before each statement: the application may have added others.

    `catch_warnings` would not do, because it is not thread-safe.
    """
    if _FILTER not in warnings.filters[:1]:
        warnings.filterwarnings("ignore", _MESSAGE, DeprecationWarning, _MODULE)
