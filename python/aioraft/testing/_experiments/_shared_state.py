"""Finds state that all instances in a process share, such as a list in a class body.

The replicas of a test agree on such a state, but nodes in separate processes would not, and no snapshot saves it.
"""

from __future__ import annotations

import collections
import contextlib
import sys
import types
from collections.abc import Sequence
from typing import Any, Final

from ..._binding._state_machine import StateMachine
from ..._core import Entry
from ._behavior import Effect, Observation, find_effects, observe, without_noise
from ._calls import Question
from ._instances import Instance, InstanceFactory
from ._isolation import CheckSkipped
from ._states import State, application_machine, classes_of, state_differences
from ._values import Freezer, TooLargeError, package_of

_LISTED_MAX: Final = 3
_CONTAINERS: Final = (dict, list, set, collections.deque)

_ADVICE: Final = (
    "Nodes in separate processes do not share it. Create it for each instance, and save it in the snapshot."
)


class SharedStateCheck:
    """Watches a new instance, the *bystander*, while another one applies the log."""

    def __init__(self, factory: InstanceFactory, log: Sequence[Entry], questions: Sequence[Question]) -> None:
        """Call this before the other instance applies the log, and `finish` afterward."""
        self._factory = factory
        self._log = log
        self._questions = questions
        self._bystander = factory.new()
        self._before = observe(self._bystander, (), questions)

    def finish(self) -> str | None:
        """Return a description of the shared state, if it has a visible effect. Raises `CheckSkipped`."""
        after = observe(self._bystander, (), self._questions)
        effects = find_effects(self._factory, self._before, after)
        if effects:
            noise = find_effects(self._factory, after, observe(self._bystander, (), self._questions))
            effects = without_noise(effects, noise, self._bystander)
        return self._describe_change(effects[0]) if effects else self._describe_filled_class_attribute()

    def _describe_change(self, effect: Effect) -> str:
        before = self._bystander.state() | _class_and_module_values(self._bystander.machine)
        self._factory.replayed(self._log)
        changed = state_differences(before, self._bystander.state() | _class_and_module_values(self._bystander.machine))
        if not changed:
            raise CheckSkipped("the factory's instances share something, perhaps a file")
        return (
            f"The instances share {', '.join(list(changed)[:_LISTED_MAX])}: "
            f"{effect.describe('on a new instance', 'once another instance has applied the commands')}.\n{_ADVICE}"
        )

    def _describe_filled_class_attribute(self) -> str | None:
        """Report a container that the test's commands have filled already, so that repeating them changes nothing."""
        for name in _class_containers(self._bystander.machine) if self._questions else ():
            unshared = self._factory.new()
            _give_empty_container(unshared, name)
            effects = self._changed_answers(unshared)
            if effects and _is_filled_by_commands(self._factory, self._log, name):
                for effect in without_noise(effects, self._changed_answers(self._factory.new()), unshared):
                    return (
                        f"The instances share {_label(unshared.machine, name)}: "
                        f"{effect.describe('on a new instance', 'on one with its own')}.\n{_ADVICE}"
                    )
        return None

    def _changed_answers(self, instance: Instance) -> list[Effect]:
        answers = [Observation(question, None, instance.ask(question)) for question in self._questions]
        return find_effects(self._factory, self._before[: len(answers)], answers)


def describe_class_attributes(factory: InstanceFactory, machine: StateMachine[Any], log: Sequence[Entry]) -> str | None:
    """Name the class attributes that commands write to, as the likely cause of different results."""
    labels = [
        _label(machine, name) for name in _class_containers(machine) if _is_filled_by_commands(factory, log, name)
    ]
    return f"The replicas share the class attribute {', '.join(labels)}, which commands change." if labels else None


def _class_containers(machine: StateMachine[Any]) -> list[str]:
    """Return the names of the containers with content that the application's state machine takes from its class."""
    own = application_machine(machine)
    if own is None or not hasattr(own, "__dict__"):
        return []
    members = {name: value for base in reversed(type(own).__mro__) for name, value in vars(base).items()}
    return [
        name
        for name, value in members.items()
        if type(value) in _CONTAINERS and value and not name.startswith("__") and name not in vars(own)
    ][:_LISTED_MAX]


def _give_empty_container(instance: Instance, name: str) -> Any:
    """Hide a class attribute behind an empty container of the instance, and return that."""
    own = application_machine(instance.machine)
    container = type(getattr(own, name))()
    vars(own)[name] = container
    return container


def _is_filled_by_commands(factory: InstanceFactory, log: Sequence[Entry], name: str) -> bool:
    """Whether commands add to a class attribute. A table of constants stays empty."""
    instance = factory.new()
    container = _give_empty_container(instance, name)
    instance.replay(log)
    return bool(container)


def _label(machine: StateMachine[Any], name: str) -> str:
    return f"{type(application_machine(machine)).__name__}.{name}"


def _class_and_module_values(machine: StateMachine[Any]) -> State:
    """Return the containers and numbers in the application's classes and their modules, to name a shared one."""
    found: State = {}
    bases = [base for kind in classes_of(machine) for base in kind.__mro__ if package_of(base) != "aioraft"]
    modules = [sys.modules[base.__module__] for base in bases if base.__module__ in sys.modules]
    owners: list[type | types.ModuleType] = [*bases, *modules]
    for owner in owners:
        for name, value in list(vars(owner).items()):
            if not name.startswith("__") and issubclass(type(value), (int, float, *_CONTAINERS)):
                with contextlib.suppress(TooLargeError):
                    found[f"{owner.__name__}.{name}"] = Freezer().freeze(value)
    return found
