"""`Run`: one call of `transact`. It makes attempts until the transaction has an outcome."""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable
from typing import Any, Final, Literal, NamedTuple

from ..._binding._config import Timeout, resolve_timeout
from ..._binding._errors import (
    AppliedWithoutResultError,
    ConfigError,
    FatalError,
    NodeClosedError,
    Outcome,
    OutcomeUnknownError,
    RaftError,
    describe_type,
)
from ..._binding._log._fences import Holding, claim_of
from ..._binding._log._log import Log
from ..._binding._memory import UNCHECKED_BYTES
from ..._binding._runtime import runtime
from ..._binding._runtime._deadline import Deadline
from ..._binding._runtime._tracing import tracing
from ..._binding._runtime._transaction_context import TRANSACTIONS, Transactions
from ..._binding._wire._outcomes import error_of
from .._classes._keyed_and_fenced_commands import result_of
from .._log._backend import Compound
from .._log._object_log import ObjectLog
from .._wire._transactions import APPLIED, Age, Commit, Decision, RequestKey, Verdict, digest_key, reads_objects
from ._arguments import Arguments
from ._attempt import Attempt
from ._contention import Contention
from ._direct_calls import DirectCalls
from ._errors import TransactionErrors
from ._idempotency_fingerprints import (
    FunctionDigests,
    as_read,
    digest_fingerprint,
    digests_of_function,
    request_digest,
    with_changed_data,
)
from ._kept_results import decoder_for, encode_for_retries
from ._prefetch import EncodedCall
from ._reads import Conflict
from ._request_data import Part, data_of_transaction, digest_of_parts
from ._result_size import is_longer_than
from ._transaction import Transaction

_WHAT: Final = "the transaction"
_OUTCOME_LOST: Final = (
    "the transaction may or may not be applied, because its outcome was lost: only a transaction with a `key` can be "
    "retried, with the same key, and is applied once in any case"
)


async def transact(run: Run, function: Callable[..., Awaitable[Any]], args: tuple[Any, ...]) -> Any:
    """Run `function` until it commits, and return its result. `aioraft.sync` has this loop on the caller's thread."""
    try:
        arguments = Arguments(function, args)
        with tracing.tracer.transaction(run.function):
            while (transaction := await run.begin()) is not None:
                result = None
                function, args = arguments.for_attempt()
                with run:
                    if not inspect.isawaitable(running := function(transaction, *args)):
                        raise ConfigError(f"the function returned {describe_type(running)}: define it with `async def`")
                    result = await running
                if await run.commit(result):
                    return result
            return run.first_result
    finally:
        run.close()


class Keyed(NamedTuple):
    """The idempotency key of a transaction, and the digests that distinguish a retry from a different call with that
    key.
    """

    key: str
    key_digest: str
    call_digests: FunctionDigests
    request: bytes
    """The request digest, from before the function has run."""
    mutable_parts: list[Part] | None
    """The function's data; None if it has none that it could change."""

    @classmethod
    def of(
        cls,
        key: str,
        function: Callable[..., Any],
        args: tuple[Any, ...],
        name: str | None,
        fingerprint: str | bytes | None,
    ) -> Keyed:
        call_digests = digests_of_function(function, name, digest_fingerprint(fingerprint))
        key_digest = digest_key(key, "")
        parts = data_of_transaction(function, args, call_digests.called)
        data = digest_of_parts(key, parts)
        request = request_digest(data.finish(), has_fingerprint=fingerprint is not None)
        # With a fingerprint, the data counts only for a retry from another build, which has objects of its own.
        is_watched = data.is_mutable and fingerprint is None
        return cls(key, key_digest, call_digests, request, parts if is_watched else None)

    def request_after(self) -> bytes:
        """Return the request digest to store, once the function has run."""
        if self.mutable_parts is None:
            return self.request
        data = digest_of_parts(self.key, self.mutable_parts)
        return with_changed_data(self.request, data.finish())


def new_run(
    log: Log, function: Callable[..., Any], key: Keyed | None, holding: Holding | None, timeout: Timeout
) -> Run:
    """Return the run for a call of `transact`. Raises unless the node or client runs."""
    log.running_driver()
    return Run(ObjectLog.of(log), function, key, holding, resolve_timeout(timeout, log.config.propose_timeout))


class Run:
    """One call of `transact`, with all its attempts.

    Call `begin`, the function inside of `with`, and `commit`, until that returns True. Always call `close`.
    """

    _attempt: Attempt
    _direct: DirectCalls
    """The newest attempt, and the calls that its function makes without `t.on`."""

    def __init__(
        self,
        log: ObjectLog,
        function: Callable[..., Any],
        key: Keyed | None,
        holding: Holding | None,
        seconds: float | None,
    ) -> None:
        self._log = log
        log.base.has_transactions = True
        self.function = function
        self._key = key
        self._holding = holding
        self._deadline = Deadline(seconds)
        self.errors = TransactionErrors(self._deadline)
        self._contention = Contention(log, self._deadline)
        self._attempt_count = 0
        self._prefetches = False
        """Whether each attempt begins by fetching all that the one before it has read."""
        self.first_result: Any = None
        """What an earlier call with the same idempotency key has returned."""

    async def begin(self) -> Transaction | None:
        """Begin the next attempt. Return None if a call with the same key was applied, and set `first_result`."""
        previous = self._direct if self._attempt_count else None
        if previous is None and (outer := TRANSACTIONS.get()) is not None:
            await outer.check_write(self._log.id, "transact", "call the inner function itself, and pass `t` to it")
        expected = [] if previous is None else await self._prepare_rerun()
        self._contention.attempt_began_at = runtime.monotonic()
        self._attempt = Attempt(self._log, self._deadline, self.errors, expected)
        self._direct = DirectCalls(self._attempt, self._holding, previous)
        self._attempt_count += 1
        if (key := self._key) is not None:
            receipt = await self._attempt.reads.find_idempotency_record(key.key_digest, key.call_digests, key.request)
            if receipt is not None:
                self.first_result = result_of(receipt, _WHAT, decoder_for(self.function))
                return None
        if self._holding is not None:
            claim_of(self._holding, self._log.id)  # raises if the lock is lost
        return Transaction(self._attempt)

    def __enter__(self) -> None:
        direct = self._direct
        outer = self._attempt.outer
        self._token = TRANSACTIONS.set(Transactions((direct,), (direct,)) if outer is None else outer.entering(direct))

    def __exit__(self, kind: object, error: BaseException | None, _: object) -> bool:
        """Swallow a conflict, which the function may have wrapped in another exception. `commit` then returns False."""
        self._direct.is_function_running = False
        if kind is not GeneratorExit:  # an abandoned coroutine is closed in another context
            TRANSACTIONS.reset(self._token)
        return self._attempt.reads.has_conflict and isinstance(error, Conflict | Exception | BaseExceptionGroup)

    async def commit(self, result: object) -> bool:
        """Commit the attempt, whose function has returned `result`. Return False if the function must run again."""
        attempt, contention = self._attempt, self._contention
        if self._direct.joined_count:
            await self._direct.wait_for_joined_calls()
        attempt.has_ended = True
        if attempt.reads.has_conflict:
            return False
        if attempt.unfinished_count:
            raise ConfigError("the transaction's function did not await all its calls; nothing was written")
        if not attempt.steps.encoded:
            self._end_without_entry()
            return True
        self._check_deadline()
        if contention.age is None:
            seen_index = attempt.reads.index or attempt.reads.backend.route.started_driver().applied
            contention.age = seen_index, next(self._log.numbers)
        age = contention.age
        if self._log.wait_queues.by_read and contention.join_others_that_wait(attempt, age):
            return False
        try:
            if contention.attempt_began_at < contention.deferred_until:
                await contention.wait_for_quiet(attempt)
            decision = await self._propose(age, result)
            if decision.verdict is not Verdict.APPLIED:
                decision = await self._propose_again_without_rerun(decision, age, result)
        except Conflict:  # found by a read, without an entry
            self._log.id.home.transactions.conflicts += 1
            return False
        if decision.verdict is not Verdict.APPLIED:
            await self._handle_rejection(decision, age)
            return False
        self._direct.end(has_committed=True)
        return True

    def close(self) -> None:
        self._contention.leave_wait_queue()
        if self._attempt_count:
            self._direct.end(has_committed=False)

    def _check_deadline(self) -> None:
        if self._deadline.seconds() == 0:
            raise self._contention.timeout_error()

    async def _propose(self, age: Age, result: object) -> Decision:
        """Propose the attempt's reads and steps as one entry, and return what the replicas have made of it."""
        attempt = self._attempt
        route = self._log.base.current()
        read_index = attempt.reads.index or 0
        reads = [*attempt.reads.subjects]
        key = kept_result = None
        if self._key is not None:
            key = RequestKey(self._key.key_digest, await route.key_lifetime(self._deadline))
            kept_result, schema = self._keep_for_retries(result)
            request = self._key.request_after()
            reads.append(as_read(self._key.call_digests.stored, self._key.key_digest, request, schema))
        number = next(self._log.numbers)
        priority_s = self._contention.priority_s()
        commit = Commit(number, read_index, reads, attempt.steps.encoded, age, priority_s, key, kept_result)
        index_before = read_index or route.started_driver().applied
        try:
            decision: Decision | Literal[True] = await self._log.base.send(
                Compound(_WHAT, commit, attempt.steps.methods), self._deadline.seconds(), self._holding
            )
        except AppliedWithoutResultError:
            return await self._recover_verdict(number, index_before)
        return APPLIED if decision is True else decision

    # The rare cases

    def _end_without_entry(self) -> None:
        """End a transaction that has only read. All its reads are from one state, so the log need not check them."""
        if self._holding is not None:
            claim_of(self._holding, self._log.id)  # raises if the lock is lost
        self._direct.end(has_committed=True)

    def _keep_for_retries(self, result: object) -> tuple[bytes | None, bytes]:
        """Return the encoded result that the commit carries, or None, and the description of its type."""
        attempt = self._attempt
        # A result made of long reads is not kept. Encoding it to find that out would take its size once more.
        if attempt.results.size_bytes > UNCHECKED_BYTES and is_longer_than(result, UNCHECKED_BYTES):
            return None, b""
        budget_bytes = (self._log.config.max_entry_bytes - attempt.steps.size_bytes) // 2
        return encode_for_retries(self.function, result, budget_bytes)

    async def _recover_verdict(self, number: int, index_before: int) -> Decision:
        """Query a replica for the verdict on the commit with this number, whose entry comes after `index_before`.

        The entry is in the log, but its result was lost, as in a snapshot. It may have been rejected (rule X5).
        The replica does not remember why, so each rejection counts as a conflict. If a step has failed, the next
        attempt finds that out again.
        """
        deadline = self._deadline
        try:
            was_applied = await self._log.on_backend(
                lambda backend: backend.was_applied(number, index_before, deadline)
            )
        except (FatalError, NodeClosedError) as error:
            error.outcome = Outcome.UNKNOWN
            raise
        except RaftError as error:
            raise OutcomeUnknownError(_OUTCOME_LOST) from error
        if was_applied is None:
            raise OutcomeUnknownError(_OUTCOME_LOST)
        return APPLIED if was_applied else Decision(Verdict.CONFLICT, None, None)

    async def _propose_again_without_rerun(self, decision: Decision, age: Age, result: object) -> Decision:
        """Retry a rejected commit for as long as the function need not run again, and return the last decision."""
        attempt = self._attempt
        if decision.verdict is Verdict.UNTRACKED:
            # The replicas record the changes of the objects from that entry on. If the reads still hold after it, the
            # commit can name the later index.
            await attempt.reads.request([])
            decision = await self._propose(age, result)
        has_read_nothing = not reads_objects(attempt.reads.subjects)
        while has_read_nothing and decision.verdict is Verdict.GIVES_WAY and decision.about is not None:
            await self._contention.before_proposing_again(attempt, decision.about)
            self._check_deadline()
            decision = await self._propose(age, result)
        return decision

    async def _handle_rejection(self, decision: Decision, age: Age) -> None:
        """Raise if a step has failed, which ends the transaction. Otherwise pass the conflicting read to `Contention`.

        A recovered verdict and `UNTRACKED` name no read. The function then simply runs again.
        """
        if decision.error is not None:
            failure = self.errors.failed_step(error_of(decision.error))
            # A job's handler must distinguish its own full queue from one of the same name in another group.
            failure._group = self._log.id.group
            raise failure
        if decision.about is not None:
            await self._contention.after_rejection(self._attempt, age, decision.verdict, decision.about)

    async def _prepare_rerun(self) -> list[EncodedCall]:
        """Wait until the next attempt may begin, and return the calls that it should fetch with its first read."""
        failed = self._attempt
        self._direct.end(has_committed=False)
        # If its keys change between its reads, a transaction that reads them one by one could fail for ever.
        self._prefetches |= failed.reads.has_conflict
        await self._contention.before_next_attempt(failed)
        self._check_deadline()
        self._log.id.home.transactions.reruns += 1
        tracing.tracer.note_rerun(self._attempt_count)
        return failed.prefetchable_calls if self._prefetches else []
