"""The contract of the ready-made objects, as plain Python.

A model has the methods of its object, with the same parameters. For `sequences.py` it also has:

- `_choices()`: the arguments to draw from, by the name of the parameter, or by "method.parameter".
- `_weights`: how often a round calls a method, where that differs from the default.
- `_views`: the calls that together show its state.
"""

from tests.python.contract.declared import ARGUMENTS, ORDERS

from .mappings import DictModel, MapModel
from .queue import QueueModel
from .simple import CounterModel, ListModel, SetModel
from .topic import TopicModel


def make_models(allows):
    return {
        "hits": CounterModel(),
        "stock": DictModel([0, 1, -7, 2**63 - 1]),
        "orders": DictModel(ORDERS),
        "steps": ListModel(["", "a", "b", "é"]),
        "history": ListModel(ORDERS),
        "seats": MapModel(ORDERS),
        "names": SetModel(),
        "jobs": QueueModel(ORDERS, **ARGUMENTS["jobs"], has_records=allows("Queue.submit")),
        "events": TopicModel(ORDERS, **ARGUMENTS["events"]),
    }
