"""Seeded sequences of calls, each with the result that its model gives."""

import dataclasses
import inspect
import random

import aioraft
from tests.python.contract.contract_models import make_models
from tests.python.contract.declared import KINDS
from tests.python.contract.expectations import Chosen, Raises, Yields, chosen_in, matches
from tests.python.contract.lacking import name_in_table, public_methods

WEIGHTS = {"clear": 1, "rewrite": 1}
DEFAULT_WEIGHT = 2
ROUNDS = 4
SEED = 0
"""With this one, `ROUNDS` rounds reach every line of the models. `test_completeness.py` checks that."""


@dataclasses.dataclass
class Step:
    name: str
    method: str
    arguments: dict
    expected: object
    positional: int = 0
    """How many of the arguments are passed by position."""

    @property
    def call(self):
        return name_in_table(KINDS[self.name], self.method, self.arguments)

    async def run(self, target, chosen):
        kwargs = {name: chosen[it] if isinstance(it, Chosen) else it for name, it in self.arguments.items()}
        args = [kwargs.pop(name) for name in list(kwargs)[: self.positional]]
        result = getattr(target, self.method)(*args, **kwargs)
        match self.expected:
            case _ if inspect.isawaitable(result):
                return await result
            case Yields(ends=True):
                return Yields([item async for item in result])
            case Yields(items):
                return Yields([await anext(result) for _ in items], ends=False)
        return await anext(result)

    async def check(self, target, chosen):
        print(self)  # pytest shows it after a failure
        try:
            found = await self.run(target, chosen)
        except aioraft.RaftError as error:
            if isinstance(self.expected, Raises) and self.expected.fits(error, aioraft.ApplyError):
                return
            error.add_note(str(self))
            raise
        assert matches(found, self.expected, chosen), f"{self}, but got {found!r}"

    def __str__(self):
        arguments = ", ".join(f"{name}={value!r:.200}" for name, value in self.arguments.items())
        return f"{self.name}.{self.method}({arguments}) -> {self.expected!r}"


class Sequence:
    """The calls of one object. It leaves out those for which `allows(call)` is false."""

    def __init__(self, name, seed, allows=lambda call: True):
        self.name, self.model, self.allows = name, make_models(allows)[name], allows
        self.random = random.Random(f"{name} {seed}")
        self.revealed = set()

    def round(self):
        """Return calls of every method, in a random order."""
        weights = WEIGHTS | self.model._weights
        methods = [it for it in sorted(public_methods(self.model)) for _ in range(weights.get(it, DEFAULT_WEIGHT))]
        self.random.shuffle(methods)
        return [step for method in methods if (step := self._step(method, *self._draw(method)))] + self.views()

    def views(self):
        return [step for view in self.model._views.items() if (step := self._step(*view))]

    def _draw(self, method):
        choices, arguments, positional = self.model._choices(), {}, 0
        for at, (name, parameter) in enumerate(inspect.signature(getattr(self.model, method)).parameters.items()):
            if parameter.default is parameter.empty or self.random.random() < 0.5:
                values = choices.get(f"{method}.{name}") or choices[name]
                known = [it for it in values if not isinstance(it, Chosen) or it in self.revealed]
                arguments[name] = self.random.choice(known)
                positional += positional == at and parameter.kind != parameter.KEYWORD_ONLY
        return arguments, self.random.randint(0, positional)

    def _step(self, method, arguments, positional=0):
        step = Step(self.name, method, arguments, None, positional)
        if not self.allows(step.call):
            return None
        try:
            step.expected = getattr(self.model, method)(**arguments)
        except (aioraft.RaftError, LookupError, OverflowError, ValueError) as error:
            step.expected = Raises(type(error))
        self.revealed.update(chosen_in(step.expected))
        return step
