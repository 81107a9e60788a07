"""What a model can expect of a call, and how a result is compared with that."""

import dataclasses
import datetime

import aioraft


class Uncommitted(dict):
    """The values of `Chosen` inside a transaction. A job that ends there gets its time only at the commit."""


@dataclasses.dataclass(eq=False)
class Chosen:
    """A value that the cluster chooses, such as a lease. Its first result fixes it for later results and arguments."""

    kind: type


@dataclasses.dataclass
class About:
    """A time that is running out. The margin is the time limit of a test."""

    seconds: float


@dataclasses.dataclass
class Yields:
    items: list
    ends: bool = True


@dataclasses.dataclass
class Raises:
    """An error of aioraft, or the builtin exception of a command, which arrives as the cause of one."""

    kind: type[Exception]

    def fits(self, error, wrapper):
        if issubclass(self.kind, aioraft.RaftError):
            return type(error) is self.kind
        return type(error) is wrapper and isinstance(error.__cause__, self.kind)


def matches(found, expected, chosen):
    """Compare more strictly than `==`: types count, and the order of a dict. `chosen` has the value of each `Chosen`."""
    match expected:
        case Chosen(datetime.datetime) if found is None:
            return isinstance(chosen, Uncommitted) and expected not in chosen
        case Chosen(kind):
            return isinstance(found, kind) and chosen.setdefault(expected, found) == found
        case About(seconds):
            return isinstance(found, float) and seconds - 300 <= found <= seconds + 1
        case _ if type(found) is not type(expected):
            return False
        case dict():
            return matches([*found.items()], [*expected.items()], chosen)
        case list() | tuple():
            return len(found) == len(expected) and all(matches(*it, chosen) for it in zip(found, expected, strict=True))
        case _ if dataclasses.is_dataclass(expected):
            names = [field.name for field in dataclasses.fields(expected)]
            return all(matches(getattr(found, name), getattr(expected, name), chosen) for name in names)
    return found == expected


def chosen_in(expected):
    if isinstance(expected, Chosen):
        yield expected
    elif isinstance(expected, Yields | list | tuple):
        for part in getattr(expected, "items", expected):
            yield from chosen_in(part)
