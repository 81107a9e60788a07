"""A compact set of a very large number of commands, with one bit for each."""

from __future__ import annotations

import collections


class Ledger:
    """A set of commands, each with a name of the form "incarnation.number".

    An incarnation is one run of a node's process. Each incarnation numbers its commands from 0 upwards.
    """

    def __init__(self) -> None:
        self._bits: collections.defaultdict[str, bytearray] = collections.defaultdict(bytearray)

    def add(self, name: str) -> bool:
        """Add a command; False if it was there already."""
        incarnation, _, number = name.rpartition(".")
        byte, bit = divmod(int(number), 8)
        bits = self._bits[incarnation]
        bits.extend(bytes(max(0, byte + 1 - len(bits))))
        is_new = not bits[byte] & 1 << bit
        bits[byte] |= 1 << bit
        return is_new

    def __len__(self) -> int:
        return sum(int.from_bytes(bits).bit_count() for bits in self._bits.values())

    def __sub__(self, other: Ledger) -> list[str]:
        """Return the commands that are in this ledger and not in `other`."""
        return [name for name in self._names() if not other._contains(name)]

    def __and__(self, other: Ledger) -> list[str]:
        """Return the commands that are in both ledgers."""
        return [name for name in self._names() if other._contains(name)]

    def dump(self) -> dict[str, str]:
        """Return the ledger in a form that JSON can encode."""
        return {incarnation: bits.hex() for incarnation, bits in sorted(self._bits.items())}

    @classmethod
    def load(cls, dumped: dict[str, str]) -> Ledger:
        """Return the ledger that `dump` has encoded."""
        ledger = cls()
        ledger._bits.update((incarnation, bytearray.fromhex(bits)) for incarnation, bits in dumped.items())
        return ledger

    def _names(self) -> list[str]:
        return [
            f"{incarnation}.{number}"
            for incarnation, bits in self._bits.items()
            for number in range(8 * len(bits))
            if bits[number // 8] & 1 << number % 8
        ]

    def _contains(self, name: str) -> bool:
        incarnation, _, number = name.rpartition(".")
        byte, bit = divmod(int(number), 8)
        bits = self._bits.get(incarnation, bytearray())
        return byte < len(bits) and bool(bits[byte] & 1 << bit)
