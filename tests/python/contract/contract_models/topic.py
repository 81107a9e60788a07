"""Topic."""

import aioraft
from aioraft.objects import Message
from tests.python.contract.expectations import Chosen, Yields


class TopicModel:
    def __init__(self, values, keep):
        self._values, self._keep = values, keep
        self._messages = []  # also those that are no longer kept
        self._positions = [Chosen(str)]  # by the number of messages up to there
        self._cleared = 0
        self._weights, self._views = {"publish": 12, "subscribe": 10}, {"subscribe": {"after": ""}, "position": {}}

    def _choices(self):
        return {
            "value": self._values,
            "subject": ["", "room/1", "room/10"],
            "publish.subject": ["room/1", "room/10"] * 3 + ["nul\0", "x" * 257],
            "context": ["trace"] * 7 + ["x" * 1025],
            "prefix": ["", "room/1"],
            "after": ["", *self._positions[-self._keep - 4 :]],
        }

    def publish(self, value, subject="", context=""):
        if "\0" in subject or len(subject) > 256 or len(context) > 1024:
            raise ValueError
        self._positions.append(Chosen(str))
        self._messages.append(Message(value, subject, self.position(), context))

    def subscribe(self, subject=None, *, prefix="", after):
        def wanted(messages):
            return [it for it in messages if subject in (None, it.subject) and it.subject.startswith(prefix)]

        if subject is not None and prefix:
            raise aioraft.ConfigError
        oldest = len(self._messages) - self.size()
        start = self._positions.index(after) if after else oldest
        if start < self._cleared or wanted(self._messages[start:oldest]):
            raise aioraft.MissedMessagesError
        return Yields(wanted(self._messages[start:]), ends=False)

    def clear(self):
        self._cleared = len(self._messages)

    def position(self):
        return self._positions[-1]

    def size(self):
        return min(self._keep, len(self._messages) - self._cleared)

    def rewrite(self):
        return 0
