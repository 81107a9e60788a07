"""Counter, List and Set."""

from tests.python.contract.expectations import Yields


def in_64_bits(number):
    if not -(2**63) <= number < 2**63:
        raise OverflowError
    return number


class CounterModel:
    def __init__(self):
        self._total = 0
        self._weights, self._views = {"add": 6}, {"value": {}}

    def _choices(self):
        return dict.fromkeys(["n", "total"], (0, 5, -3, 2**63 - 1, -(2**63)))

    def add(self, n=1):
        self._total = in_64_bits(self._total + n)
        return self._total

    def set(self, total):
        former, self._total = self._total, total
        return former

    def value(self):
        return self._total


class ListModel:
    def __init__(self, values):
        self._values, self._items = values, []
        self._weights, self._views = {"insert": 4, "pop": 4}, {"items": {}}

    def _choices(self):
        size = len(self._items)
        indexes = dict.fromkeys(["index", "start", "stop"], (0, 1, -1, -2, size // 2, size, -size, -size - 1))
        return {"item": self._values, "items": [[], self._values, self._values[::-2]], **indexes}

    def _has(self, index):
        return -len(self._items) <= index < len(self._items)

    def append(self, item):
        return self.extend([item])

    def extend(self, items):
        self._items += items
        return self.size()

    def insert(self, index, item):
        self._items.insert(index, item)
        return self.size()

    def set(self, index, item):
        if not self._has(index):
            raise IndexError
        self._items[index] = item

    def pop(self, index=-1):
        if not self._has(index):
            return None
        return self._items.pop(index)

    def remove(self, item):
        if item not in self._items:
            return False
        self._items.remove(item)
        return True

    def clear(self):
        self._items.clear()

    def get(self, index):
        if not self._has(index):
            return None
        return self._items[index]

    def items(self, start=0, stop=None):
        return self._items[start:stop]

    def size(self):
        return len(self._items)

    def rewrite(self):
        return 0


class SetModel:
    def __init__(self):
        self._elements = []
        self._weights, self._views = {"add": 4}, {"all": {}}

    def _choices(self):
        return {"element": ["", "a", "b", "é"], "elements": [[], ["b", "a", "b"], ["é", "c", ""]]}

    def add(self, element):
        if self.has(element):
            return False
        self._elements.append(element)
        return True

    def update(self, elements):
        return sum(map(self.add, elements))

    def discard(self, element):
        if not self.has(element):
            return False
        self._elements.remove(element)
        return True

    def pop(self):
        if not self._elements:
            return None
        return self._elements.pop()

    def clear(self):
        self._elements.clear()

    def has(self, element):
        return element in self._elements

    def all(self):
        return list(self._elements)

    def scan(self):
        return Yields(sorted(self._elements))

    def size(self):
        return len(self._elements)
