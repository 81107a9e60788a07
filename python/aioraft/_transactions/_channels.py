"""`Channel`: how transactions reach their log. A node uses its own copy, and a client asks the `LocalChannel` of its
node.
"""

from __future__ import annotations

import abc
import asyncio
import itertools
from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING, Any, Final

from .._codec._values import encoder
from .._errors import ConfigError, NotCommittedError, OutcomeUnknownError, ReadTimeoutError
from .._log._fences import Holding, fence_of
from .._log._key_lifetime import KeyLifetime
from .._replica._admission import Admission, fingerprint_error, steps_of
from .._replica._caller import CHECK_AGAIN_S, not_sent_error
from .._replica._gate import from_node
from .._replica._reader import Reader
from .._runtime import runtime
from .._runtime._pacing import Deadline
from .._wire._entries import OBJECT, wait_for_room
from .._wire._headers import split_header
from .._wire._outcomes import DeclinedError, await_query, error_of, of_error
from .._wire._transactions import (
    COMMIT,
    GUARDED,
    RECEIPTS,
    Ask,
    Commit,
    Decision,
    Guarded,
    Read,
    Reading,
    Receipt,
    decoder_of,
)
from ..objects._stored_types import types_of
from ._lines import Lines

if TYPE_CHECKING:
    from .._config import Config
    from .._core import Core
    from .._log._fences import LogId
    from .._log._remote import Remote
    from .._replica._caller import Caller
    from .._replica._ledger import Ledger
    from ..objects._methods import Method, Methods
    from ..objects._replicated import Replicated

__all__ = ["Channel", "LocalChannel", "RemoteChannel"]

_FEW_READS: Final = 16
"""So many reads are sent with each further one, which may save a round trip."""

_FIRST_PAUSE_S: Final = 0.005

_UNKNOWN_TO_FORMER: Final = "the client asks for ['transaction'"
"""How a release without transactions begins its refusal of their questions."""


class Channel(abc.ABC):
    def __init__(self, core: Core, config: Config, log: LogId) -> None:
        self.core = core
        self.config = config
        self.log = log
        self.lines = Lines()
        self.numbers = itertools.count(runtime.random.getrandbits(63))

    @abc.abstractmethod
    def generation(self, target: Replicated) -> int: ...

    @abc.abstractmethod
    def agreed(self, target: Replicated, command: str) -> Method | None:
        """Return the newest version of a command, if every voter is known to have it."""

    @abc.abstractmethod
    async def negotiate(
        self, target: Replicated, command: str, args: tuple[Any, ...], kwargs: dict[str, Any], deadline: Deadline
    ) -> Method:
        """Return the newest version of a command that every voter knows, and that takes these arguments."""

    @abc.abstractmethod
    async def read(
        self, index: int | None, reads: Collection[Read], asks: Sequence[Ask], deadline: Deadline
    ) -> Reading:
        """See `Reader.read`. The first read, without an `index`, is linearizable."""

    @abc.abstractmethod
    async def was_applied(self, number: int, after: int, deadline: Deadline) -> bool | None:
        """See `Reader.was_applied`."""

    @abc.abstractmethod
    async def propose(self, what: str, record: Commit | Guarded, holding: Holding | None, deadline: Deadline) -> Any:
        """Return what the `Ledger` has returned for the entry. `what` names it in errors."""

    @abc.abstractmethod
    def follow_generation(self, target: Replicated, sent: int, error: ConfigError) -> None:
        """Raise `error`, unless a read of `target` can be repeated with the node's generation."""

    async def key_lifetime(self, deadline: Deadline) -> float:
        return self.config.key_lifetime

    async def find_receipt(self, digest: str, mark: bytes, deadline: Deadline) -> Receipt | None:
        """Return what the first call with a key has left. This read is linearizable."""
        reading = await self.read(None, (), [Ask(RECEIPTS, 0, digest, mark, ())], deadline)
        receipt: Receipt | None = reading and decoder_of(Receipt | None)(reading[1][0][1])
        return receipt

    async def _send(self, data: bytes, holding: Holding | None, deadline: Deadline, *, is_unchecked: bool) -> Any:
        core = self.core
        seconds = await wait_for_room(core, deadline.seconds()) if core.full else deadline.seconds()
        fence = fence_of(holding, self.log, core)
        return await core.propose_in_task(data, seconds, OBJECT, None, is_unchecked, fence)


class LocalChannel(Channel):
    def __init__(self, ledger: Ledger, methods: Methods, caller: Caller) -> None:
        super().__init__(caller.core, caller.node.config, caller.node._log_id)
        self._caller = caller
        self._targets = ledger.host.targets
        self.admission = Admission(ledger, methods, caller)
        self._reader = Reader(ledger, self.admission.check_step)

    def generation(self, target: Replicated) -> int:
        return types_of(self._targets[target._name]._schema()).generation

    def follow_generation(self, target: Replicated, sent: int, error: ConfigError) -> None:
        raise error

    def agreed(self, target: Replicated, command: str) -> Method | None:
        return self._caller.agreed.get((target._name, command))

    async def negotiate(
        self, target: Replicated, command: str, args: tuple[Any, ...], kwargs: dict[str, Any], deadline: Deadline
    ) -> Method:
        own = self._targets[target._name]
        return (await self._caller.negotiate_version(own, command, args, kwargs, deadline.seconds()))[0]

    async def read(
        self, index: int | None, reads: Collection[Read], asks: Sequence[Ask], deadline: Deadline
    ) -> Reading:
        if index is None:
            await self.core.read_barrier(deadline.seconds())
        if self.core.stopped is not None:
            self._caller.node._running_core()
        return self._reader.read(index, reads, asks)

    async def was_applied(self, number: int, after: int, deadline: Deadline) -> bool | None:
        await self.core.read_barrier(deadline.seconds())
        return self._reader.was_applied(number, after)

    async def propose(self, what: str, record: Commit | Guarded, holding: Holding | None, deadline: Deadline) -> Any:
        pause_s = _FIRST_PAUSE_S
        while isinstance(size_bytes := self.admission.check_own(record), str):
            self._caller.node._running_core()
            pause_s = await _pause(what, size_bytes, pause_s, deadline)
        data, budget = _entry_of(record), self._caller.gate.budget
        budget.taken_bytes += size_bytes
        try:
            return await self._send(data, holding, deadline, is_unchecked=False)
        except (OutcomeUnknownError, asyncio.CancelledError):  # it may still be applied
            budget.promise([data], [size_bytes])
            raise
        finally:
            budget.ended_bytes += size_bytes

    def answer(self, question: str, *arguments: Any) -> Any:
        """Answer a `RemoteChannel`."""
        if question == "admit":
            return self.admission.admit(*arguments)
        if question == "verdict":
            return self._reader.was_applied(*arguments)
        if (reading := self._reader.read(*arguments)) is None:
            return None
        return reading[0], [
            (read, data, None if error is None else of_error(error)) for read, data, error in reading[1]
        ]


class RemoteChannel(Channel):
    def __init__(self, remote: Remote, config: Config) -> None:
        super().__init__(remote.core, config, remote.log)
        self._remote = remote
        self._lifetime = KeyLifetime(remote.core, config.key_lifetime)
        self._agreed: dict[tuple[int, str], Method] = {}
        """The commands whose newest version was admitted before, by `id(object)` and their names."""
        self._by_head: dict[bytes, Method] = {}

    def generation(self, target: Replicated) -> int:
        return self._remote.generation(target)

    async def key_lifetime(self, deadline: Deadline) -> float:
        return await self._lifetime.seconds(deadline)

    def follow_generation(self, target: Replicated, sent: int, error: ConfigError) -> None:
        self._remote.follow_generation(target, sent, error)
        self._agreed.clear()

    def agreed(self, target: Replicated, command: str) -> Method | None:
        return self._agreed.get((id(target), command))

    async def negotiate(
        self, target: Replicated, command: str, args: tuple[Any, ...], kwargs: dict[str, Any], deadline: Deadline
    ) -> Method:
        method = await self._remote.negotiate_version(target, command, args, kwargs, deadline)
        self._by_head[method.head] = method
        if method.declared_version == max(target._schema().commands[command]):
            self._agreed[id(target), command] = method
        return method

    async def read(
        self, index: int | None, reads: Collection[Read], asks: Sequence[Ask], deadline: Deadline
    ) -> Reading:
        reading: Reading = None
        if asks and len(reads) > _FEW_READS:
            reading = await self._ask(Reading, ("read", index, None, asks), deadline, stale=True)
        reading = reading or await self._ask(
            Reading, ("read", index, [*reads], asks), deadline, stale=index is not None
        )
        return reading and (reading[0], [(read, data, error and error_of(error)) for read, data, error in reading[1]])

    async def was_applied(self, number: int, after: int, deadline: Deadline) -> bool | None:
        verdict: bool | None = await self._ask(bool | None, ("verdict", number, after), deadline, stale=False)
        return verdict

    async def propose(self, what: str, record: Commit | Guarded, holding: Holding | None, deadline: Deadline) -> Any:
        if isinstance(record, Guarded) and record.fingerprint is not None and self._lifetime.of_node_s is None:
            raise fingerprint_error("the connected node")
        data = _entry_of(record)
        try:
            _, result = await self._send(data, holding, deadline, is_unchecked=True)
        except DeclinedError:
            result = None
        if result is None:
            self._agreed.clear()
            steps = [(self._by_head[head], arguments) for head, arguments in map(split_header, steps_of(record))]
            await self._remote.wait_until_held(steps, deadline)
            await self._wait_for_admission(what, data, deadline)
            _, result = await self._send(data, holding, deadline, is_unchecked=False)
        return decoder_of(Decision | bool if isinstance(record, Commit) else Receipt | str)(result)

    async def _wait_for_admission(self, what: str, data: bytes, deadline: Deadline) -> None:
        pause_s = _FIRST_PAUSE_S
        try:
            while (reason := await self._ask(str | None, ("admit", data), deadline, stale=False)) is not None:
                pause_s = await _pause(what, reason, pause_s, deadline)
        except ReadTimeoutError as error:
            raise not_sent_error(what, str(error)) from error

    async def _ask(self, hint: Any, question: tuple[Any, ...], deadline: Deadline, *, stale: bool) -> Any:
        try:
            _, answer = await await_query(
                self.core.query(encoder()(("transaction", *question)), OBJECT, stale, deadline.seconds())
            )
        except NotCommittedError as error:
            raise from_node(error) from None
        except ConfigError as error:
            if str(error).startswith(_UNKNOWN_TO_FORMER):
                raise NotCommittedError(
                    "this call needs a newer release of aioraft than the connected node runs: upgrade every member"
                ) from None
            raise
        return decoder_of(hint)(answer)


def _entry_of(record: Commit | Guarded) -> bytes:
    """A record is encoded as the arguments of a command."""
    if isinstance(record, Commit):
        return COMMIT + encoder()((record,))
    return GUARDED + encoder()((record[:2] if record.fingerprint is None else record,))


async def _pause(what: str, reason: str, seconds: float, deadline: Deadline) -> float:
    """Wait before an entry is checked again, and return the next pause. Memory becomes free without any event."""
    if (left_s := deadline.seconds()) is not None and left_s <= seconds:
        raise not_sent_error(what, reason)
    await asyncio.sleep(seconds)
    return min(2 * seconds, CHECK_AGAIN_S)
