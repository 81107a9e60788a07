"""Passes snapshots between the state machine and the driver: `take` writes one to a `Capture`, and `restore` reads one.

A `Capture` is a snapshot that is being written: a bounded queue of chunks, which a thread writes to the file.

The driver (the Rust side) calls both functions on the event loop, in order with the calls of `apply`. `take` returns
before a long snapshot is complete. If `snapshot()` returns bytes, `take` writes them at once. It reads an iterable on
the loop, a short slice of time in each turn, and calls a callable in a thread. None of this is an asyncio task. So a
program that cancels all tasks does not cancel a snapshot, and asyncio does not report one as pending when the loop
ends.

A *live* snapshot reads the state itself instead of a copy. The driver applies no entry until its `Capture` has ended.
"""

from __future__ import annotations

import asyncio
import contextvars
import io
import logging
from collections.abc import AsyncIterable, Awaitable, Callable, Coroutine, Generator, Iterable, Iterator, Mapping
from typing import Any, Final

from ..._core import Capture, Chunks, DriverHandle
from .._errors import describe_type, exception_for_log
from .._runtime import runtime
from .._runtime._threads import run_in_thread
from .._shortages import RETRY_S, DescriptorShortage, ShortageWarning, ThreadShortage
from .._state_machine import Chunk, SnapshotData, StateMachine, TakenSnapshot, restore_at_once
from ._slow_snapshot_log import slow_snapshots
from ._snapshot_pace import SnapshotPace

OBJECTS_MAGIC: Final = b"aioraft.objects 1\n"
"""The beginning of the snapshots of a node with replicated objects, or without a state machine. Any other snapshot
contains only a state machine's state."""

_THREAD_SLICE_S = 0.001
"""How long a serialising thread works at a time, because it holds the GIL."""

_PAUSE_S = 0.0001
"""How long a serialising thread sleeps after each slice, which releases the GIL long enough for the event loop's thread
to take it.

Otherwise each turn of the loop could wait for the interpreter's switch interval, 5 ms. `sleep(0)` is not enough: the
thread would take the GIL again before another one has woken up.
"""

_CHUNK = (bytes, bytearray, memoryview)

_EXIT_EXCEPTIONS = (KeyboardInterrupt, SystemExit)
"""Exceptions that end the program. The event loop gets them, as from any callback."""

_log = logging.getLogger("aioraft.snapshot")


def take(driver: DriverHandle, machine: StateMachine[Any], capture: Capture) -> None:
    """Call `snapshot` of `machine`, and write the result to `capture`. Raises only `_EXIT_EXCEPTIONS`."""
    slow_snapshots.begin_snapshot()
    try:
        with slow_snapshots.timing(capture):
            if capture.is_metadata_snapshot:
                taken = TakenSnapshot(_make_durable(driver, machine, capture), is_live=False)
            else:
                taken = machine._aioraft_take_snapshot()
            if taken.is_live:
                capture.pause_entries()
            returned: Any = taken.data
            if _is(returned, *_CHUNK):
                _write_value(capture, returned)
            elif callable(returned) and not _is(returned, Iterable):
                _start_thread(capture, returned, ShortageWarning("a snapshot"))
            else:
                pace = SnapshotPace(driver, is_live=taken.is_live)
                _ChunkReader(driver, capture, _as_iterator(returned), pace).start()
    except BaseException as error:
        _fail(capture, error)
        if isinstance(error, _EXIT_EXCEPTIONS):
            raise


def _make_durable(driver: DriverHandle, machine: StateMachine[Any], capture: Capture) -> SnapshotData:
    """Call `make_durable`, for a snapshot that records only a position in the log, because the state stores itself.

    Return that snapshot's empty content, or a function that returns it after waiting for the disk. The snapshot lets
    the log be compacted, so it must not be complete before the state is durable (rule D5).
    """
    wait: Any = machine.make_durable()
    capture.set_position(*machine.durable_applied() or (0, 0))
    if wait is None:
        driver.sync_outcomes()
        # This hook does nothing in production. A test learns from it what a power failure would leave.
        runtime.note_durable_state()
        return b""
    if not callable(wait):
        raise TypeError(f"make_durable() returned {describe_type(wait)}: it must be None, or a plain function")

    def content() -> bytes:
        """In a thread: wait until the state is durable, and return the empty content."""
        driver.sync_outcomes()
        if _is(returned := wait(), Awaitable, AsyncIterable, Generator):
            raise TypeError(f"the function from make_durable() returned {describe_type(returned)}, which is not run")
        runtime.note_durable_state()
        return b""

    return content


class _ChunkReader:
    """Reads an iterable on the event loop, a slice at a time, no faster than the disk writes the chunks."""

    def __init__(self, driver: DriverHandle, capture: Capture, chunks: Iterator[object], pace: SnapshotPace) -> None:
        self._driver = driver
        self._capture = capture
        self._chunks = chunks
        self._loop = asyncio.get_running_loop()
        self._pace = pace
        self._context = contextvars.copy_context()  # all slices run in this context, as if one task read the chunks

    def start(self) -> None:
        """Read the first chunk before the next `apply`: a generator may copy the state before its first `yield`."""
        self._capture.open(chunked=True)
        self._context.run(self._read_slice, until=0.0)

    def _read_slice(self, *, until: float) -> None:
        """Write chunks to the capture until the monotonic time `until`, or until its queue is full; then arrange to
        resume.

        Finish the capture after the last chunk, and fail it if the iterable raises.
        """
        try:
            for chunk in self._chunks:
                data = _as_bytes(chunk)
                self._pace.written_bytes += len(data)
                has_capacity = self._capture.write(data)
                if not has_capacity or runtime.monotonic() >= until:
                    self._schedule_slice(has_capacity=has_capacity)
                    return
            self._capture.finish()
        except BaseException as error:
            _fail(self._capture, error)
            if isinstance(error, _EXIT_EXCEPTIONS):
                raise

    def _schedule_slice(self, *, has_capacity: bool) -> None:
        """End a slice, and arrange the next: once the capture's queue has capacity, or when the pace allows."""
        pause_s = self._pace.end_slice()
        if not has_capacity:
            capacity = self._driver.wait_capture_space(self._capture)
            capacity.add_done_callback(lambda _: self._resume(), context=self._context)
        elif pause_s:
            self._loop.call_later(pause_s, self._resume, context=self._context)
        else:
            self._loop.call_soon(self._resume, context=self._context)

    def _resume(self) -> None:
        """Read the next slice, or close the iterable if the snapshot was ended meanwhile."""
        if self._capture.is_over:
            _abandon(self._capture, self._chunks)
            return
        with slow_snapshots.timing(self._capture):
            self._read_slice(until=runtime.monotonic() + self._pace.begin_slice())


def _start_thread(capture: Capture, serialise: Callable[[], object], warning: ShortageWarning) -> None:
    """Start the thread that calls `serialise` and writes its result to `capture`.

    Retry while no thread can be started: `serialise` may hold a read transaction, which only its call ends.
    """
    context = contextvars.copy_context()
    try:
        runtime.start_thread("aioraft-serialise", context.run, _serialise, capture, serialise)
    except ThreadShortage as shortage:
        if not capture.is_over:
            warning.log(shortage)
            asyncio.get_running_loop().call_later(RETRY_S, _start_thread, capture, serialise, warning)


def _serialise(capture: Capture, serialise: Callable[[], object]) -> None:
    """Call `serialise`, and write the result to `capture`. Runs in a thread.

    Stops early if the snapshot has failed or the node has ended.
    """
    try:
        returned: Any = serialise()
        if _is(returned, *_CHUNK):
            _write_value(capture, returned)
            return
        chunks = _as_iterator(returned)
        capture.open(chunked=True)
        until = runtime.monotonic() + _THREAD_SLICE_S
        for chunk in chunks:
            if not capture.write(_as_bytes(chunk)):
                capture.wait_space()
                until = runtime.monotonic() + _THREAD_SLICE_S
            elif runtime.monotonic() >= until:
                runtime.pause_thread(_PAUSE_S)
                until = runtime.monotonic() + _THREAD_SLICE_S
            if capture.is_over:
                _abandon(capture, chunks)
                return
        capture.finish()
    except BaseException as error:
        _fail(capture, error)


def _write_value(capture: Capture, value: Chunk) -> None:
    """Write a snapshot that is one value of bytes, rather than chunks, and finish it."""
    capture.open(chunked=False)
    capture.write(_as_bytes(value))
    capture.finish()


def _as_iterator(returned: Any) -> Iterator[object]:
    """Return an iterator over the chunks that `snapshot` has returned.

    Raises TypeError for what is surely a mistake.
    """
    if _is(returned, Iterable) and not _is(returned, str, Mapping):
        iterator: Iterator[object] = iter(returned)
        return iterator
    if _is(returned, Coroutine):
        returned.close()  # avoids the warning that it was never awaited
    if _is(returned, Awaitable, AsyncIterable):
        raise TypeError(
            f"snapshot() returned {describe_type(returned)}, which is not awaited: use a plain def, not async"
        )
    raise TypeError(
        f"snapshot() returned {describe_type(returned)}: it must be bytes (such as json.dumps(...).encode()), an "
        "iterable of chunks of bytes, or a non-async callable that returns one of these"
    )


def _as_bytes(chunk: Any) -> bytes:
    """Return a chunk as `bytes`, copying it if it is mutable. Raises TypeError for any other type."""
    if type(chunk) is bytes:
        return chunk
    if _is(chunk, *_CHUNK):
        return bytes(chunk)
    raise TypeError(f"a chunk of snapshot() is {describe_type(chunk)}: it must be bytes, a bytearray or a memoryview")


def _is(value: object, *kinds: type) -> bool:
    """Like isinstance, but without narrowing the type for type checkers."""
    return isinstance(value, kinds)


def _fail(capture: Capture, error: BaseException) -> None:
    """End `capture` as failed, and log the error: the node continues, and perhaps no call waits for the snapshot."""
    method = "make_durable" if capture.is_metadata_snapshot else "snapshot"
    if not capture.is_over and not isinstance(error, _EXIT_EXCEPTIONS):
        _log.error(
            "the snapshot of index %d failed, and the node continues: %s() raised %s",
            capture.index,
            method,
            exception_for_log(error),
            exc_info=error,
            extra={"aioraft": {"index": capture.index}},
        )
    capture.fail(f"{method}() raised {exception_for_log(error)}")


def _abandon(capture: Capture, chunks: Iterator[object]) -> None:
    """Stop reading a snapshot that the driver has ended. Close its iterator, so that a generator's `finally` runs now.

    An error there has no effect any more.
    """
    capture.fail("it was abandoned")  # this only resumes the entries that have waited for it
    close = getattr(chunks, "close", None)
    if close is not None:
        try:
            close()
        except Exception:
            _log.debug("an iterable of snapshot() failed while it was closed", exc_info=True)


def restore(machine: StateMachine[Any], chunks: Chunks, is_chunked: bool) -> Iterable[object]:
    """Restore a snapshot to `machine`, in the form in which `snapshot` returned it: as chunks or as one value.

    Return the steps that are left, between which the driver lets other tasks run. If a step gives a future, the driver
    takes the next one only when that is done.
    """
    data = chunks if is_chunked else _joined(chunks)
    # Only if its own class has the method: a subclass may override `restore`.
    in_steps: Callable[[object, object], Iterable[object]] | None = vars(type(machine)).get("_restore_in_steps")
    if in_steps is not None:
        return in_steps(machine, data)
    # This also calls the function that `restore` may return for a thread, so no step is left.
    restore_at_once(machine, data)
    return ()


def restore_in_thread(slow_part: Callable[[], object]) -> Iterator[asyncio.Future[object]]:
    """Run the function that `StateMachine.restore` has returned in a thread. Yield the futures to wait for meanwhile.

    It runs again after a `DescriptorShortage`, which only `aioraft.sqlite` raises. The node can close between steps.
    """
    warning = ShortageWarning("the restore of a snapshot")
    while True:
        try:
            ended = run_in_thread("aioraft-restore", slow_part)
        except ThreadShortage as shortage:
            warning.log(shortage)
        else:
            yield ended
            error = ended.exception()
            if not isinstance(error, DescriptorShortage):
                break
            warning.log(error)
        loop = asyncio.get_running_loop()
        backoff: asyncio.Future[object] = loop.create_future()
        loop.call_later(RETRY_S, backoff.set_result, None)
        yield backoff
    if _is(returned := ended.result(), Awaitable, AsyncIterable, Generator):
        raise TypeError(f"the function from restore() returned {describe_type(returned)}, which is not run")


def _joined(chunks: Chunks) -> bytes:
    """Read all chunks of a snapshot into one `bytes`."""
    value = io.BytesIO()  # grows in place, and `getvalue` does not copy the bytes
    for chunk in chunks:
        value.write(chunk)
    return value.getvalue()
