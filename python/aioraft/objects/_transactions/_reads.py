"""`ReadSet`: what one attempt has read, and the state of the log that all its reads show (rule X1)."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Sequence
from typing import Any, Final

from ..._binding._codec._values import decoder_of
from ..._binding._errors import ReadTimeoutError
from ..._binding._log._route import not_sent_error
from ..._binding._runtime._deadline import Deadline
from .._classes._replicated import Replicated
from .._log._backend import Backend
from .._log._object_log import ObjectLog
from .._wire._key_ranges import Ranges
from .._wire._transactions import (
    AS_PARCEL,
    KEY,
    RANGE_SCOPES,
    READS_MAX,
    RECEIPTS,
    WHOLE,
    Answer,
    Ask,
    Read,
    Reading,
    ReadRequest,
    Receipt,
    has_draft,
    reads_objects,
)
from ._errors import TransactionErrors
from ._idempotency_fingerprints import ANY_CALL, ONLY_WILDCARD, FunctionDigests

_FEW_READS: Final = 16
"""Up to so many earlier reads go with each request. More are sent only if the replica turns out to need them."""

_FIRST_READ_BACKOFFS_S: Final = 0.05, 0.1, 0.2, 0.4
"""The backoffs between tries of a first read that the replica refuses: see `_retry_first_read`."""


class Conflict(BaseException):
    """Ends an attempt whose next read would not fit its earlier ones. `except Exception` lets it pass."""


class ReadSet:
    """The reads of one attempt, and the requests that keep them all consistent with one log index."""

    def __init__(self, log: ObjectLog, deadline: Deadline, errors: TransactionErrors) -> None:
        self._log = log
        self._deadline = deadline
        self._errors = errors
        self.backend = log.current()
        """The back end that answers the reads. Another replica may lag behind it, so a change of back end is a
        conflict."""
        self.index: int | None = None
        """All reads show the state after this entry. None before the first read."""
        self.subjects: dict[Read, Any] = {}
        """Each read, with the first argument of its call: the key or prefix as the function has written it."""
        self.ranges_digest = 0
        """A digest of the results of all reads of a range. It shows whether another attempt has seen the same."""
        self.has_conflict = False
        """Whether `Conflict` was raised. The function may have caught it, but the attempt cannot commit."""
        self._is_outdated = False
        """Whether something that was read is known to have changed since `index`. Only set with many reads."""

    def add(self, read: Read, subject: Any) -> None:
        """Record that the function has seen a result which depends on `read`."""
        if len(self.subjects) == READS_MAX and read not in self.subjects:
            raise self._errors.too_large(f"more than {READS_MAX} reads", "read many keys at once, by their prefix")
        self.subjects[read] = subject

    async def request(self, asks: list[Ask], targets: Sequence[Replicated] = ()) -> list[Answer]:
        """Have a replica answer `asks` from a state in which all earlier reads hold, and move `index` to that state.

        `targets` are the objects of the asks. Without any asks, this moves `index` to the present.
        Raises `Conflict` if there is no such state.
        """
        if asks and self._is_outdated:
            reading = await self._request_from_past(asks, targets)
        elif asks and len(self.subjects) > _FEW_READS:
            reading = await self._request_after_many_reads(asks, targets)
        else:
            reading = await self._send([*self.subjects], asks, targets)
            if reading is None and not reads_objects(self.subjects):
                reading = await self._retry_first_read(asks, targets)
        if reading is None:
            raise self._conflict()
        self.index = reading.read_index
        return reading.answers

    async def _retry_first_read(self, asks: list[Ask], targets: Sequence[Replicated]) -> Reading | None:
        """Try a refused first read again, a few times. It cannot have conflicted, since nothing was read before.

        After an election, a replica refuses it until an entry has removed the keys that have expired (rule E10).
        """
        for backoff_s in _FIRST_READ_BACKOFFS_S:
            await asyncio.sleep(backoff_s)
            if (reading := await self._send([*self.subjects], asks, targets)) is not None:
                return reading
        return None

    async def _request_after_many_reads(self, asks: list[Ask], targets: Sequence[Replicated]) -> Reading | None:
        """Send a request without the earlier reads first: sending all of them each time would take quadratic time.

        The replica needs them only if what is asked has changed since `index`, and then it answers with None.
        """
        reading = await self._send(None, asks, targets)
        # An ask with a draft is always answered at `index`, so the earlier reads would not help.
        if reading is not None or any(map(has_draft, asks)):
            return reading
        reading = await self._send([*self.subjects], asks, targets)
        # The replica prefers the present. If it has stayed in the past, one of the earlier reads has changed too.
        self._is_outdated = reading is not None and reading.read_index == self.index
        return reading

    async def _request_from_past(self, asks: list[Ask], targets: Sequence[Replicated]) -> Reading | None:
        """Request the state at `index`, once the earlier reads are known not to hold in the present.

        In place of the many earlier reads, the request claims to have read the asked objects as a whole. If what is
        asked has changed, so have they, and the replica answers from the past.
        """
        whole_objects = [Read(name, WHOLE, None) for name in dict.fromkeys(ask.name for ask in asks)]
        reading = await self._send(whole_objects, asks, targets)
        return reading if reading is not None and reading.read_index == self.index else None

    async def _send(
        self, earlier_reads: list[Read] | None, asks: list[Ask], targets: Sequence[Replicated] = ()
    ) -> Reading | None:
        """Make one round trip to a replica. See `Reader.read` for its answer."""

        def read_from(backend: Backend) -> Awaitable[Reading | None]:
            if backend is not self.backend and self.index is not None:
                raise self._conflict()
            self.backend = backend
            return backend.read(ReadRequest(self.index, earlier_reads, asks), self._deadline, targets)

        left_s = self._deadline.seconds()
        try:
            return await self._log.on_backend(read_from)
        except ReadTimeoutError as error:
            self._errors.raise_if_begun_too_late(left_s)
            raise not_sent_error("the transaction", str(error)) from error

    def _conflict(self) -> Conflict:
        self.has_conflict = True
        return Conflict()

    async def confirm(self, read: Read) -> None:
        """Raise `Conflict` if one of the reads has changed since `index`."""
        if await self._send([read], []) is None:
            raise self._conflict()

    async def find_idempotency_record(
        self, key_digest: str, digests: FunctionDigests, request: bytes
    ) -> Receipt | None:
        """Return what an earlier call with this idempotency key has left; None if the key is unused.

        That the key is unused is a read like any other. So the function never sees the effects of its own first call.
        """
        [answer] = await self.request([Ask(RECEIPTS, AS_PARCEL, key_digest, digests.asked + request, ())])
        receipt: Receipt | None = decoder_of(Receipt | None)(answer.result)
        if receipt is None and answer.read is not None:
            self.add(answer.read, None)
        if receipt is not None and receipt.error is not None and digests.by_calls is not None:
            return await self._match_lambda_by_calls(key_digest, digests.by_calls, request, receipt)
        return receipt

    async def _match_lambda_by_calls(
        self, key_digest: str, by_calls: tuple[bytes, bytes], request: bytes, refusal: Receipt
    ) -> Receipt:
        """The key's first call had another digest than this lambda. Look whether the two call the same things.

        The stored digest has that information in its second half, or in its first if the first call had a fingerprint.
        A second half that is a wildcard, as from an earlier release, would match anything, and so does not count.
        """
        asks = [
            Ask(RECEIPTS, AS_PARCEL, key_digest, digest, ())
            for digest in (ONLY_WILDCARD, *by_calls, ANY_CALL + request)
        ]
        answers = await ReadSet(self._log, self._deadline, self._errors).request(asks)
        decode = decoder_of(Receipt | None)
        # A key that has expired meanwhile has no idempotency record, and stays refused.
        by_wildcard, by_first_half, by_second_half, by_data = (decode(answer.result) or refusal for answer in answers)
        second_half_counts = by_wildcard.error is not None
        is_same_function = by_first_half.error is None or (second_half_counts and by_second_half.error is None)
        found: Receipt = by_data if is_same_function else by_first_half
        return found

    def responsible_for(self, changed: Read, *, have_ranges_moved: bool) -> Read:
        """Return the read of this attempt that has led to a conflict about `changed`, which may be a key in a range.

        If the function has read that key itself, that read counts. But if the ranges have had other results in an
        earlier attempt, the function has probably picked the key from a range, and the next attempt picks another.
        """
        if changed.scope != KEY or (changed in self.subjects and not have_ranges_moved):
            return changed
        ranges = [read for read in self.subjects if read.name == changed.name and read.scope in RANGE_SCOPES]
        return Ranges(ranges).covering(changed.key) or changed
