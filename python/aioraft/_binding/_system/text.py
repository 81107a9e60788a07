"""Decodes text files as editors save them."""

from __future__ import annotations

import codecs
import json
from typing import Final

_BYTE_ORDER_MARKS: Final = (codecs.BOM_UTF8, codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE, codecs.BOM_UTF32_BE)


class LineError(ValueError):
    """An error in a line. Its text has the number of the line."""

    def __init__(self, number: int, problem: object) -> None:
        super().__init__(f"line {number}: {problem}")


def decode_text(data: bytes, *, may_have_zeros: bool = False) -> str:
    """Decode UTF-8, UTF-16 or UTF-32, without the byte-order mark. Raises `LineError`.

    Zero bytes reveal UTF-16 and UTF-32 that have no such mark, unless the text itself `may_have_zeros`.
    """
    encoding = "utf-8" if may_have_zeros and not data.startswith(_BYTE_ORDER_MARKS) else json.detect_encoding(data)
    try:
        return data.decode(encoding)
    except UnicodeDecodeError as error:
        before = error.object[: error.start].decode(encoding, errors="replace")
        raise LineError(before.count("\n") + 1, "it is not in UTF-8: save the file as UTF-8") from error
