"""Lets an asynchronous test drive `aioraft.sync`: each blocking call runs on a thread."""

import asyncio
import concurrent.futures
import inspect

IMMEDIATE = {"scan", "watch", "subscribe", "commits", "batches", "lock", "semaphore", "election", "every", "cron"}
IMMEDIATE |= {"present", "presence", "leadership", "leading", "groups", "members", "metrics", "object", "on"}
IMMEDIATE |= {"watch_query", "transactional"}
"""The methods whose asynchronous twins are not awaited."""


def awaited(value):
    is_blocking = any(kind.__module__.startswith("aioraft.sync") for kind in type(value).__mro__)
    return Awaited(value) if is_blocking or inspect.isgenerator(value) else value


def blocking(value):
    """Return an argument as `aioraft.sync` takes it."""
    if isinstance(value, Awaited):
        return value.target
    if inspect.iscoroutinefunction(value):
        loop = asyncio.get_running_loop()
        return lambda *args: asyncio.run_coroutine_threadsafe(value(*map(awaited, args)), loop).result()
    return getattr(value, "blocking", value)


async def on_thread(function, /, *args, **kwargs):
    kwargs = {name: blocking(value) for name, value in kwargs.items()}
    return awaited(await asyncio.to_thread(function, *map(blocking, args), **kwargs))


class Awaited:
    def __init__(self, target):
        self.target = target

    def __getattr__(self, name):
        found = getattr(self.target, name)

        def call(*args, **kwargs):
            if name in IMMEDIATE:
                return awaited(found(*map(blocking, args), **kwargs))
            return on_thread(found, *args, **kwargs)

        call.blocking, call.made_by = found, getattr(found, "made_by", None)  # `aioraft.using` needs the latter
        return call if callable(found) else found

    def __aiter__(self):
        return self

    async def __anext__(self):
        if (item := await on_thread(next, self, StopIteration)) is StopIteration:
            raise StopAsyncIteration
        return item

    async def __aenter__(self):
        self.thread = concurrent.futures.ThreadPoolExecutor(1)  # a block must end on the thread that has entered it
        try:
            return awaited(await asyncio.wrap_future(self.thread.submit(self.target.__enter__)))
        except BaseException:
            self.thread.shutdown(wait=False)
            raise

    async def __aexit__(self, *error):
        with self.thread:
            return await asyncio.wrap_future(self.thread.submit(self.target.__exit__, *error))
